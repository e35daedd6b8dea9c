"""A byte order mark decides the encoding, then the given name, and otherwise it is UTF-8."""

import pytest

from pydrm.text.charsets import NotText, decode_text, encoding_named


@pytest.mark.parametrize("saved", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("named", ["", "cp1252", "shift_jis"])
def test_byte_order_mark_decides(saved, named):
    assert decode_text("größe".encode(saved), named) == "größe"


@pytest.mark.parametrize(
    ("saved", "named", "text"),
    [
        ("utf-8", "", "größe €"),
        ("utf-8", "us-ascii", "größe €"),
        ("cp1252", "ISO-8859-1", "größe €"),
        ("latin-1", "ISO-8859-1", "größe \x81\x8d\x8f\x90\x9d"),
        ("cp850", "cp850", "größe"),
        ("shift_jis", "Shift_JIS", "東京\u301c大阪"),
        ("gb2312", "gb2312", "北京\u30fb上海"),
        ("iso2022_kr", "ISO-2022-KR", "서울"),
        ("cp874", "dos-874", "ไทย"),
        ("utf-8", "utf_8_sig", "größe"),
    ],
)
def test_name_decides_without_a_byte_order_mark(saved, named, text):
    assert decode_text(text.encode(saved), named) == text


@pytest.mark.parametrize(
    ("data", "named", "message"),
    [
        ("café\n".encode() + b"secret\xe9\n", "", "line 2 is not UTF-8"),
        (b"a\nb\n\x81", "cp1252", "line 3 is not WINDOWS-1252"),
        (b"\xff\xfe\x00", "", "line 1 is not UTF-16-LE"),
    ],
)
def test_invalid_text_is_rejected_with_its_line(data, named, message):
    with pytest.raises(NotText, match=f"^{message}$"):
        decode_text(data, named)


@pytest.mark.parametrize("name", ["klingon", "zlib", "punycode", "utf-32", "a\0b"])
def test_unusable_encoding_is_unknown(name):
    assert encoding_named(name) is None
