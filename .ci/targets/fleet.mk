# 3 workers recover 30 HSMs in one lab while workers, queue and broker are lost.
.PHONY: fleet fleet-sizes fleet-outages

FLEET_ARGS ?=

fleet: $(READY) packages
	@cd tests && PYTHONPATH=.. "$(CURDIR)/$(BIN)"/python -m campaigns.fleet $(FLEET_ARGS)

# 3 workers recover 1, 4 and 40 HSMs with 50 instances each.
fleet-sizes: $(READY) packages
	@cd tests && PYTHONPATH=.. "$(CURDIR)/$(BIN)"/python -m campaigns.fleet.sizes $(FLEET_ARGS)

# A webhook is down for 20 minutes (FLEET_ARGS="--minutes 1" shortens it), then the broker.
fleet-outages: $(READY) packages
	@cd tests && PYTHONPATH=.. "$(CURDIR)/$(BIN)"/python -m campaigns.fleet.outages $(FLEET_ARGS)
