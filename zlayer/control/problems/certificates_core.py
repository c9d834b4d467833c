"""Finds certificates that clients refuse, or soon will. Pure."""

from collections.abc import Iterator
from functools import partial

from zlayer.base.units import format_days
from zlayer.control.diagnosis.certificates_core import find_bad_certificate
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Good, Problem
from zlayer.model.api import CertificateView

LEFT_S = 10 * 86400.0
LEFT_SHARE = 1 / 6  # of its lifetime, for certificates that are valid for less than 60 days


def find_bad_certificates(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the problems of all certificates."""
    for certificate in status.certificates:
        yield Good("certificate", certificate.name)
        if (problem := _judge(certificate, now)) is not None:
            yield problem


def find_unordered_certificates(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield one warning for all public hosts that keep a self-signed certificate, because ACME is off. That may be
    intended, so it is only listed, and concerns no service. Private names and endpoints never have this state."""
    unordered = [one for one in status.certificates if one.state == "self-signed"]
    if unordered and not status.is_rehearsal:
        others = len(unordered) - 1
        more = f" and of {others} other host{'s' * (others > 1)}" if others else ""
        yield Problem(
            kind="self-signed",
            subject="certificates",
            summary=f"browsers refuse the self-signed certificate of {unordered[0].name}{more}",
            cause=unordered[0].message,
            command="zlayer certificate ls",
            is_silent=True,
        )


def _judge(certificate: CertificateView, now: float) -> Problem | None:
    name = certificate.name
    services = sorted({endpoint.rpartition("/")[0] for endpoint in certificate.endpoints})
    deployments = {service.partition("/")[0] for service in services}
    condition = find_bad_certificate(certificate, min(certificate.endpoints, default=""))
    problem = partial(
        Problem,
        kind="certificate",
        subject=name,
        cause=certificate.message,
        command=f"zlayer certificate show {name}",
        fix=condition.fix if condition is not None else "",
        deployment=deployments.pop() if len(deployments) == 1 else "",
        services=tuple(services),
    )
    if certificate.state == "missing":
        summary = f"there is no certificate {name}: clients cannot connect"
        return problem(severity="error", summary=summary, occurrence="missing", is_due=True)
    left_s = certificate.not_after - now if certificate.not_after is not None else None
    if certificate.state == "expired" or (left_s is not None and left_s <= 0):
        summary = f"the certificate {name} has expired"
        return problem(severity="error", summary=summary, cause=_beside(certificate), occurrence="expired", is_due=True)
    if certificate.state == "failing" and certificate.source != "acme":  # clients get a substitute, or a wrong one
        return problem(severity="error", summary=f"{name} has no certificate that clients accept", occurrence="refused")
    if left_s is not None and certificate.not_before is not None:
        is_near = left_s <= min(LEFT_S, (now + left_s - certificate.not_before) * LEFT_SHARE)
        if is_near or certificate.state == "expiring":
            return problem(
                summary=f"the certificate {name} expires in {format_days(left_s)}",
                cause=_beside(certificate),
                occurrence="expiring",
                is_due=True,
                is_silent=not is_near,
            )
    if certificate.state == "failing":  # weeks are left for further attempts
        return problem(summary=f"the certificate {name} was not renewed", is_silent=True)
    return None


def _beside(certificate: CertificateView) -> str:
    """Return the certificate's message, unless it only states the expiry."""
    return "" if certificate.is_only_expiry else certificate.message
