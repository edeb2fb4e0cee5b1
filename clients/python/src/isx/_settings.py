"""Addresses and credentials, from arguments or an isxctl context."""

import ipaddress
import json
import math
import os
import re
import ssl
import tomllib
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlsplit

from ._errors import ConfigurationError
from ._options import ClientOptions, check_names

_NODE_NAME = "isx.internal"


class Settings:
    def __init__(self, addresses: str | Sequence[str] | None, options: ClientOptions) -> None:
        check_names(options, ClientOptions)
        if addresses is None or "context" in options:
            path = _contexts_path()
            name, files = _read_context(path, options.get("context"))
            if "token" in options:
                files = {"ca": files["ca"]}
            options = files | options
            addresses = _read_gateways(path, name) if addresses is None else addresses
        self.addresses = [check_address(url) for url in ([addresses] if isinstance(addresses, str) else addresses)]
        if not self.addresses:
            raise ConfigurationError("the list of addresses is empty")
        self.timeout = options.get("timeout", 10)
        if not 0 < self.timeout < math.inf:
            raise ConfigurationError(f"timeout must be a positive number of seconds, not {self.timeout}")
        self.server_name = options.get("server_name", _NODE_NAME if "ca" in options else None)
        self.discover = options.get("discover", self.server_name == _NODE_NAME)
        self.decimals = options.get("decimals", False)
        self.tls = _tls(options)
        self._token = options.get("token")

    def authorization(self) -> dict[str, str]:
        if self._token is None:
            return {}
        token = (self._token() if callable(self._token) else self._token).strip()
        if not re.fullmatch("[!-~]+", token):
            raise ConfigurationError("the token must be one word of printable ASCII")
        return {"authorization": f"Bearer {token}"}


def check_address(address: str) -> str:
    try:
        url = urlsplit(address)
        host = url.hostname or ""
        is_local = url.scheme == "http" and (host == "localhost" or ipaddress.ip_address(host).is_loopback)
        if (url.scheme == "https" or is_local) and host and url.port != 0 and not re.search(r"[?#@\s]", address):
            return address.rstrip("/")
    except ValueError:
        pass
    raise ConfigurationError(
        f"{address!r} is not an address such as https://10.0.0.1:8401; http:// is only for loopback"
    )


def _contexts_path() -> Path:
    if file := os.environ.get("ISX_CONFIG"):
        return Path(file)
    folder = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    return (folder if folder.is_absolute() else Path.home() / ".config") / "isx/contexts.toml"


def _read_context(path: Path, name: str | None) -> tuple[str, ClientOptions]:
    try:
        file = tomllib.loads(path.read_text("utf-8"))
        name = name or os.environ.get("ISX_CONTEXT") or file.get("current")
        if not name or name not in file.get("contexts", {}):
            missing = f"context {name!r}" if name else "current context"
            raise ConfigurationError(f"{path} has no {missing}; see `isxctl context list`")
        ca, certificate, key = (path.parent / file["contexts"][name][part] for part in ("ca", "certificate", "key"))
    except FileNotFoundError:
        raise ConfigurationError(f"{path} does not exist; run `isxctl dev up`, or pass addresses") from None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ConfigurationError(f"cannot read {path}: {error!r}") from error
    return name, {"ca": ca, "certificate": certificate, "key": key}


def _read_gateways(contexts: Path, name: str) -> list[str]:
    path = contexts.with_suffix(".gateways.json")
    error = ConfigurationError(f"{path} lists no HTTP gateway for {name!r}; run `isxctl context refresh`")
    try:
        gateways = [str(url) for url in json.loads(path.read_bytes())[name]]
    except (OSError, ValueError, KeyError, TypeError) as cause:
        raise error from cause
    if not gateways:
        raise error
    return gateways


def _tls(options: ClientOptions) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ("certificate" in options) != ("key" in options):
        raise ConfigurationError("pass both certificate and key, or neither")
    files = str(options.get("ca"))
    try:
        if "ca" in options:
            tls.load_verify_locations(options["ca"])
        else:
            tls.load_default_certs()
        if "certificate" in options:
            files = f"{options['certificate']} and {options['key']}"
            tls.load_cert_chain(options["certificate"], options["key"])
    except OSError as error:
        raise ConfigurationError(f"cannot load {files}: {error}") from error
    return tls
