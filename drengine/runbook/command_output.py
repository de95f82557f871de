"""Decide what is kept of the output of a runbook's command.

Declared outputs are read first. The rest is stored only with the usual forms of secrets masked,
and the auditor's record has none of it.
"""

import re
from functools import cache
from typing import Final

from drengine.common.secret import MASK, NOT_KEPT
from drengine.runbook.input_types import looks_secret

_PASSWORD: Final = "(?:password|passwd|passphrase|pwd|_pass)"  # noqa: S105 - names, not values
_OTHER_NAME: Final = (
    "(?:secret|token|signature|assertion"
    "|(?:api|access|account|storage|secret|private|master|subscription|functions)[-_]?key)"
)
_IS: Final = r"""(?:\\?["'])?[ \t]*[=:][ \t]*+"""
_QUOTED: Final = (
    r"""(?>\\?"(?:\\.|""|[^"\n])*+"?|N?'(?:\\.|''|[^'\n])*+'?|\{(?:\}\}|[^}\n])*+\}?)"""
)
_REFERENCE: Final = "(?:env|file|fd|prompt|mint):"
_SHELL_VARIABLE: Final = re.compile(r'"\$[A-Z_]+"')
_PROSE: Final = r"(?<=: )[a-z]{1,12}[.,]?(?:\s|$)"  # as in "Invalid token: expired"
_DESCRIBES: Final = (
    "(?:file|path|dir|name|id|ur[il]|type|count|length|policy|expir[a-z]+|required|set|env|ttl)"
)
_SUFFIX: Final = rf"(?:\d{{1,3}}|(?!\w{{0,30}}_{_DESCRIBES}\b)_\w{{1,30}})?"
"""The rest of a name such as SQL_PASSWORD_PROD. PASSWORD_FILE only says where a secret is."""
_OPTION: Final = rf"--[\w-]{{0,30}}(?:{_PASSWORD}|secret|token|(?:account|api)-key)"
_PARAMETER: Final = rf"-\w{{0,30}}(?:{_PASSWORD}|{_OTHER_NAME})"  # PowerShell
_NEXT_ITEM: Final = r"""\\?["']\s{0,30},\s{0,30}"""
"""Between two arguments, if a command is printed as a list. Node breaks that into lines."""
_ITEM: Final = rf"{_QUOTED}|`[^`\n]*`"
_SIGNS_IN_WITH_P: Final = r"\b(?:az\b.{1,12}(?:login|sql|postgres)|docker.{1,4}login|sshpass)"

_FORMS: Final = tuple(
    f"({before})(?!{_REFERENCE}|{MASK}[,}}])(?:{secret})"
    for before, secret in (
        (r"://[^/\s:]*+:", r"[^/\s]+(?=@)"),
        (rf"(?:authorization|cookie){_IS}", rf"{_QUOTED}|.+"),
        # In a connection string, only a semicolon ends a password.
        (
            rf"(?:{_PASSWORD}{_SUFFIX}{_IS}|(?-i:(?<!BY)PASS){_SUFFIX}=(?!\d{{1,3}}\b))",
            rf"{_QUOTED}(?=[,;}}\]])|{_QUOTED}?.*?(?=;[\w ]+=|;?(?m:$))",
        ),
        (_OTHER_NAME + _SUFFIX + _IS, rf"{_QUOTED}|(?!{_PROSE})[^\s;\"']+"),
        # PowerShell lists variables in a table.
        (rf"(?m:^)(?-i:[A-Z0-9_]{{1,30}}(?:PASSWORD|SECRET)){_SUFFIX} {{2,}}+", r"\S.*"),
        (rf"<\w{{0,30}}(?:{_PASSWORD}|{_OTHER_NAME})>", r"[^<\n]+(?=</)"),
        (r"(?:\b|\\u0026|%26|%3F)sig(?:=|%3D)|[?&](?:code|key)=", r"[^\s&;\"']+"),
        (rf"(?:{_OPTION}|(?<!\S){_PARAMETER}) +", rf"{_QUOTED}|\S+"),
        (rf"""["'](?:{_OPTION}|{_PARAMETER}){_NEXT_ITEM}""", _ITEM),
        (r"ConvertTo-SecureString +(?:-(?:AsPlainText|Force|String) +){0,3}+", rf"{_QUOTED}|\S+"),
        (r"\bmysql\w{0,10}\b.{0,300}? (?-i:-p)", rf"{_QUOTED}|\S+"),
        (r"""\bmysql\w{0,10}\b(?s:.){0,300}?'(?-i:-p)""", r"(?:\\.|[^'\n])+"),
        (r"(?<!invoke-)\b(?:sqlcmd|bcp)\b.{0,300}? (?-i:-P) *+", rf"{_QUOTED}|\S+"),
        # PowerShell cuts the start off a long line, and Node names the program on another line.
        (r"(?:\+ \.\.\.|\| +…).{0,300}? (?-i:-P) +", rf"{_QUOTED}|\S+"),
        (rf"""["'](?-i:-P){_NEXT_ITEM}(?!.\d{{1,5}}["'])""", _ITEM),
        (rf"{_SIGNS_IN_WITH_P}.{{0,300}}? -p +", rf"{_QUOTED}|\S+"),
        (rf"""(?:{_SIGNS_IN_WITH_P}|'-u')(?s:.){{0,300}}?["']-p{_NEXT_ITEM}""", _ITEM),
        (rf'(?:primary|secondary)key{_IS}"?', r"[\w+/]{40,}=*"),
        (r"hooks\.slack\.com/services/|webhook\.office\.com/webhookb2/", r"[^\s\"']+"),
        (r"\bcurl .{0,300}?(?:-u|--user) [^\s:]*:", r"\S+"),
        (rf"\bcurl\b(?s:.){{0,300}}?(?:-u|--user){_NEXT_ITEM}'[^\s:]*:", r"(?:\\.|[^'\n])+"),
        (r"\bbearer +", r"[\w.~+/=-]{16,}"),
        # Tokens that their issuers mark: JWT, GitHub, Slack, Microsoft Entra and Azure Storage.
        (r"(?<![\w-])", r"eyJ[\w-]{8,}+\.[\w.-]+|(?:gh[opsu]_|github_pat_|xox[abp]-)[\w-]{20,}"),
        ("", r"[\w~.-]{3}\dQ~[\w~.-]{31,}"),
        (r"(?<![\w+/])", r"[\w+/]{76}(?-i:\+ASt)[\w+/]{6}=="),
    )
)
"""Each pattern's first group is what precedes a secret; the rest of a match is the secret."""


@cache
def _compile_forms() -> tuple[re.Pattern[str], ...]:
    """Return `_FORMS` compiled. That is slow, and most commands never need them."""
    return tuple(re.compile(form, re.IGNORECASE) for form in _FORMS)


def mask_output(output: str) -> str:
    """Return a command's output with its secrets masked; a placeholder if it has a private key."""
    masked = output
    for form in _compile_forms():
        masked = form.sub(rf"\1{MASK}", masked)
    # A private key spans lines, and masking may have taken the first, by which it is recognized.
    if "PRIVATE KEY-----" in output or looks_secret(masked.replace(f"={MASK}", "")):
        return NOT_KEPT
    return masked


def has_unmasked_secret(text: str) -> bool:
    """Whether a text has one of the usual forms of secrets, with a value that isn't masked."""
    matches = (match for form in _compile_forms() for match in form.finditer(text))
    values = (text[match.end(1) : match.end()] for match in matches)
    literals = (value for value in values if not _SHELL_VARIABLE.fullmatch(value))
    return any(value.strip("\"'") and MASK not in value for value in literals)
