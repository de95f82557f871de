# The instructions of mhsm-protect-again, followed with real OpenTofu against the lab.
.PHONY: terraform

TOFU := build/terraform

$(TOFU)/bin/tofu:
	@command -v micromamba >/dev/null || { echo "This needs micromamba, to install OpenTofu." >&2; exit 1; }
	@micromamba create -q -y -p "$(CURDIR)/$(TOFU)" --override-channels -c conda-forge \
		opentofu=1.11.5 terraform-provider-azurerm=4.74.0

terraform: $(READY) $(TOFU)/bin/tofu
	@command -v jq >/dev/null || { echo "This needs jq." >&2; exit 1; }
	@cd tests && PYTHONPATH=.. "$(CURDIR)/$(BIN)"/python -m campaigns.terraform --tools ../$(TOFU) $(TERRAFORM_ARGS)
