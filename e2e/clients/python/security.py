"""The settings for TLS and SASL (../README.md), as each client takes them."""

import os
import ssl
import time
from pathlib import Path

DIR = os.environ.get("CLIENT_SECURITY")


def read(name):
    return Path(DIR, name).read_text()


def of_librdkafka():
    if not DIR:
        return {}
    settings = dict(line.split("=", 1) for line in read("librdkafka.properties").splitlines())
    if read("mechanism") == "OAUTHBEARER":
        settings["oauth_cb"] = lambda _: (read("secret"), time.time() + 3600)
    return settings


def keywords(token_provider):
    """For kafka-python and aiokafka."""
    if not DIR:
        return {}
    context = ssl.create_default_context(cafile=Path(DIR, "ca.crt"))
    if read("mechanism") == "certificate":
        context.load_cert_chain(Path(DIR, "secret"))
        return {"security_protocol": "SSL", "ssl_context": context}
    return {
        "security_protocol": "SASL_SSL",
        "ssl_context": context,
        "sasl_mechanism": read("mechanism"),
        "sasl_plain_username": read("user"),
        "sasl_plain_password": read("secret"),
        "sasl_oauth_token_provider": token_provider,
    }
