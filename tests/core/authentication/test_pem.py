"""PEM files, as editors, shells and secret stores leave them."""

import base64
import ssl
import textwrap

import pytest
from cryptography.hazmat.primitives import serialization

from quorate.cli.certs import issue
from quorate.core import TLS, ConfigError
from quorate.core.authentication.tls import VARIABLES, resolve_tls

FORMS = {
    "mark and CRLF": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "indented": lambda text: textwrap.indent(text, "    ").encode(),
    "empty lines": lambda text: text.replace("\n", " \n\n").encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
    "escaped": lambda text: ('"' + text.replace("\n", "\\n") + '"').encode(),
    "comment": lambda text: ("# für alle\nBag Attributes\n" + text.strip()).encode(),
}


@pytest.fixture
def files(tmp_path):
    return issue(tmp_path, ["a@127.0.0.1"])[0]


def trusted(files):
    return len(TLS(*files).context(0.0, server=True).get_ca_certs())


@pytest.mark.parametrize("form", FORMS)
def test_everyday_forms_load(form, files):
    for path in files:
        path.write_bytes(FORMS[form](path.read_text()))
    assert trusted(files) == 1


@pytest.mark.parametrize("form", FORMS)
def test_a_ca_that_is_appended_in_another_form_is_trusted(form, files, tmp_path):
    other = issue(tmp_path / "other", ["client"])[0][2].read_text()
    files[2].write_bytes(files[2].read_bytes() + FORMS[form](other))
    assert trusted(files) == 2


@pytest.mark.parametrize("prefix", ["#", "  # ", "// "])
def test_a_ca_that_is_commented_out_is_not_trusted(prefix, files, tmp_path):
    other = issue(tmp_path / "other", ["client"])[0][2].read_text()
    files[2].write_text(textwrap.indent(other, prefix) + files[2].read_text())
    assert trusted(files) == 1


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (lambda text: b"", "it is empty"),
        (lambda text: text[:100].encode(), "line 1 is cut off"),
        (lambda text: text.replace("\nM", "\n>M").encode(), "not base64"),
        (lambda text: text.replace("CERTIFICATE", "PRIVATE KEY").encode(), "it has only PRIVATE KEY"),
        (lambda text: base64.b64encode(text.encode()), "base64 -d"),
        (lambda text: text.encode("utf-16"), "another encoding"),
        (lambda text: text.encode() + text.encode("utf-16-le"), "another encoding"),
        (ssl.PEM_cert_to_DER_cert, "DER"),
    ],
)
def test_a_refusal_names_the_file_and_the_cause(change, says, files):
    files[0].write_bytes(change(files[0].read_text()))
    with pytest.raises(ConfigError, match=says) as raised:
        TLS(*files)
    assert str(raised.value).startswith(f"the certificate {files[0]} ")


@pytest.mark.parametrize("form", ["PKCS8", "TraditionalOpenSSL"])
def test_a_key_with_a_password_is_named_as_such(form, files):
    key = serialization.load_pem_private_key(files[1].read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"password")
    files[1].write_bytes(
        key.private_bytes(serialization.Encoding.PEM, getattr(serialization.PrivateFormat, form), encryption)
    )
    with pytest.raises(ConfigError, match="has a password"):
        TLS(*files)


def test_the_paths_may_come_from_an_env_file(files):
    tls = resolve_tls(env={name: f'"{path}"\r' for name, path in zip(VARIABLES, files, strict=True)})
    assert tls is not None
    assert tls.files == tuple(map(str, files))
    assert resolve_tls(env=dict.fromkeys(VARIABLES, "\r")) is None
