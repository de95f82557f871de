# Compiles the alerts that `check --schedule` writes, and the set-up of a practice.
# Bicep needs .NET, 700 MB in all.
.PHONY: bicep

BICEP := build/bicep

$(BICEP)/bin/bicep:
	@command -v micromamba >/dev/null || { echo "This needs micromamba, to install Bicep." >&2; exit 1; }
	@micromamba create -q -y -p "$(CURDIR)/$(BICEP)" --override-channels -c conda-forge \
		bicep=0.29.47 dotnet=8

bicep: $(READY) $(BICEP)/bin/bicep
	@cd tests && micromamba run -p "$(CURDIR)/$(BICEP)" "$(CURDIR)/$(BIN)"/python -m campaigns.bicep
