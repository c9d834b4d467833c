"""Finds the condition of an endpoint whose certificate clients refuse. Pure."""

from zlayer.model.api import CertificateView
from zlayer.model.diagnosis.advice_core import Place, make_condition
from zlayer.model.diagnosis.conditions import Condition

_BAD_STATES = frozenset({"failing", "expired", "missing"})


def find_bad_certificate(certificate: CertificateView, owner: str) -> Condition | None:
    """Return what is wrong with the certificate of DEPLOYMENT/SERVICE/ENDPOINT; None: it is valid."""
    if certificate.state not in _BAD_STATES:
        return None
    # Certificates of the cluster's own CA are renewed automatically
    is_ordered = certificate.source == "acme" or certificate.next_at is not None or certificate.failures > 0
    is_absent = certificate.state == "missing" and not is_ordered
    why = "it has not been added" if is_absent else certificate.message or certificate.state
    deployment, service, *_ = (*owner.split("/"), "")
    return make_condition(
        "certificate-not-issued" if is_ordered else "certificate-not-added",
        Place(deployment=deployment, name=service, other=certificate.name),
        f"{owner} has no valid certificate {certificate.name}: {why}",
        why,
    )
