import pytest

from drengine.common.base64_text import decode_base64, decode_base64url, encode_base64url


def test_base64url_is_written_without_padding_and_read_with_or_without():
    assert encode_base64url(b"\xfb\xff") == "-_8"
    assert decode_base64url("-_8") == decode_base64url("-_8=") == b"\xfb\xff"


@pytest.mark.parametrize("decode", [decode_base64, decode_base64url])
@pytest.mark.parametrize("text", ["AA AA", "AAAA\n", "AA!AA", "AAAAA", "AAä="])
def test_a_damaged_text_is_refused_and_not_read_in_part(decode, text):
    with pytest.raises(ValueError, match=r"(?i)base64|ASCII|padding"):
        decode(text)
