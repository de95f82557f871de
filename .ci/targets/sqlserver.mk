# The scripts of sqlserver-ekm-repoint, judged by Microsoft's sqlcmd and T-SQL parser.
.PHONY: sql-scripts

SQL_TOOLS := build/sqlserver
# The wheel of mssql-cli contains the parser, ScriptDom. Nothing else of it is used.
MSSQL_CLI := $(SQL_TOOLS)/mssql_cli-1.0.0-py2.py3-none-manylinux1_x86_64.whl

$(SQL_TOOLS)/bin/pwsh:
	@command -v micromamba >/dev/null || { echo "This needs micromamba, to install PowerShell and sqlcmd." >&2; exit 1; }
	@micromamba create -q -y -p "$(CURDIR)/$(SQL_TOOLS)" --override-channels -c conda-forge \
		powershell=7.6.6 go-sqlcmd=1.10.0

$(MSSQL_CLI): | $(READY) $(SQL_TOOLS)/bin/pwsh
	@$(BIN)/python -m pip download -q --no-deps --only-binary :all: --platform manylinux1_x86_64 \
		-d $(SQL_TOOLS) mssql-cli==1.0.0

sql-scripts: $(READY) $(MSSQL_CLI)
	@cd tests && "$(CURDIR)/$(BIN)"/python -m campaigns.sql_scripts ../$(SQL_TOOLS) ../$(MSSQL_CLI)
