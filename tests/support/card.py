"""Read the emergency card as a person does: from the first page of the PDF."""

import re
import subprocess


def text_of_page(pdf, number=1):
    """Return a page's text with its line breaks and indentation."""
    words = ["pdftotext", "-f", str(number), "-l", str(number), "-layout", "-", "-"]
    return subprocess.run(words, input=pdf, capture_output=True, check=True).stdout.decode()


def commands_on(card, *, has_key=True):
    """Return the lines of the steps that join the kit and start the recovery, as printed."""
    join = re.search(r"^ *chmod 600 person\.key\n(.*?)^ *No key\?", card, re.MULTILINE | re.DOTALL)
    recover = re.search(r"^ *drengine recover.*\n", card, re.MULTILINE)
    if has_key:
        return join[0].rpartition("\n")[0] + "\n" + recover[0]
    return join[1].replace("--key person.key", "") + recover[0]
