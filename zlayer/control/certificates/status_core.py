"""The status of certificates as users see it. Pure."""

from collections.abc import Mapping

import msgspec

from zlayer.base.units import format_days
from zlayer.config import CertificateLimits
from zlayer.control.certificates.desired_core import DesiredCertificate
from zlayer.control.certificates.host_checks_core import describe_check
from zlayer.control.certificates.inspection import covers_host
from zlayer.control.certificates.renewal_core import renew_at
from zlayer.model.api import CertificateState, CertificateView
from zlayer.model.edge.address_hosts import address_of
from zlayer.model.security.certificate_records import CertificateRecord, HostRecord, IssuerState

_PRIVATE_ADDRESS = "no public authority certifies a private address; clients must trust `zlayer certificate ca`"


class StatusInputs(msgspec.Struct, frozen=True, kw_only=True):
    """The input for the status of all certificates."""

    desired: Mapping[str, DesiredCertificate]  # certificate id → certificate that an endpoint needs
    certificates: Mapping[tuple[str, str], CertificateRecord]  # (source, name) → stored certificate
    hosts: Mapping[str, HostRecord]
    issuer: IssuerState | None
    acme_off: str  # why ACME is disabled; empty: ACME is enabled
    seed: str = ""


def certificate_views(inputs: StatusInputs, now: float, limits: CertificateLimits) -> list[CertificateView]:
    """Return the status of each certificate that an endpoint needs, and of each manual one, sorted by name."""
    views = [_view(certificate, inputs, now, limits) for certificate in inputs.desired.values()]
    used = {certificate.name for certificate in inputs.desired.values() if certificate.by == "manual"}
    for (source, name), record in inputs.certificates.items():
        if source == "manual" and name not in used:
            views.append(_record_view(record, now, limits))
    return sorted(views, key=lambda view: (view.name, view.source))


def _view(
    certificate: DesiredCertificate, inputs: StatusInputs, now: float, limits: CertificateLimits
) -> CertificateView:
    match certificate.by:
        case "manual":
            view = _manual(certificate, inputs, now, limits)
        case "cluster":
            view = _not_renewed(certificate, inputs, now, limits)
        case "acme":
            view = _acme(certificate, inputs, now, limits)
    return msgspec.structs.replace(view, endpoints=certificate.endpoints)


def _manual(
    certificate: DesiredCertificate, inputs: StatusInputs, now: float, limits: CertificateLimits
) -> CertificateView:
    record = inputs.certificates.get(("manual", certificate.name))
    if record is None:
        text = f"add it: `zlayer certificate add {certificate.name} --cert FILE --key FILE`"
        return CertificateView(name=certificate.name, source="", state="missing", message=text)
    view = _record_view(record, now, limits)
    uncovered = [host for host in certificate.hosts if host and not covers_host(record.names, host)]
    if uncovered and view.state == "ok":
        text = f"it does not cover {', '.join(sorted(uncovered))}: clients will refuse it"
        view = msgspec.structs.replace(view, state="failing", message=text)
    return view


def _cluster_ca(
    certificate: DesiredCertificate, inputs: StatusInputs, now: float, limits: CertificateLimits
) -> CertificateView:
    record = inputs.certificates.get(("self-signed", certificate.name))
    if record is None:
        return CertificateView(
            name=certificate.name, source="", state="issuing", message="the cluster CA is about to issue it"
        )
    return _record_view(record, now, limits)


def _not_renewed(
    certificate: DesiredCertificate, inputs: StatusInputs, now: float, limits: CertificateLimits
) -> CertificateView:
    """Return the status of a certificate that ACME does not issue any more. The last one stays in use until it
    expires."""
    issued = inputs.certificates.get(("acme", certificate.name))
    if issued is not None and issued.revoked_at is None:
        view = _record_view(issued, now, limits)
    else:
        view = _cluster_ca(certificate, inputs, now, limits)
    if certificate.is_private_address and view.state == "ok":
        return msgspec.structs.replace(view, message=_PRIVATE_ADDRESS)
    if not certificate.lacks_zone:  # only internal endpoints are left, for which the cluster CA is sufficient
        return view
    text = f"the DNS zone of {view.name} is not known, so it is not renewed: `zlayer dns add {view.name[2:]}`"
    if view.state == "ok":
        return msgspec.structs.replace(view, state="failing", message=text)
    return msgspec.structs.replace(view, message=f"{view.message}; {text}", is_only_expiry=False)


def _acme(
    certificate: DesiredCertificate, inputs: StatusInputs, now: float, limits: CertificateLimits
) -> CertificateView:
    host = inputs.hosts.get(certificate.name) or HostRecord(host=certificate.name)
    issued = inputs.certificates.get(("acme", certificate.name))
    if issued is not None and issued.revoked_at is None:
        view = _record_view(issued, now, limits)
        at = renew_at(issued, limits, inputs.seed)
        view = msgspec.structs.replace(view, next_at=max(at, host.next_at))
    else:
        view = _cluster_ca(certificate, inputs, now, limits)
        reason = inputs.acme_off or "the authority has not issued yet"
        is_issuing = host.order is not None or not inputs.acme_off
        state: CertificateState = "issuing" if is_issuing else "self-signed"
        view = msgspec.structs.replace(
            view, state=state, message=reason, is_only_expiry=False, next_at=host.next_at or None
        )
    error = host.error or (inputs.issuer.error if inputs.issuer is not None and host.order is None else "")
    is_due = view.source != "acme" or (view.next_at is not None and view.next_at <= now) or bool(host.error)
    if error and is_due and not inputs.acme_off:
        if host.check is not None and address_of(host.host) is None:
            error += f"; {describe_check(host.host, host.check)}"
        next_at = max(host.next_at, inputs.issuer.paused_until if inputs.issuer is not None else 0.0)
        state = "failing" if view.state in ("ok", "issuing", "self-signed") else view.state
        view = msgspec.structs.replace(view, state=state, message=error, is_only_expiry=False, next_at=next_at or None)
    return msgspec.structs.replace(view, failures=host.failures, is_on_demand=host.is_on_demand)


def _record_view(record: CertificateRecord, now: float, limits: CertificateLimits) -> CertificateView:
    life_s, left_s = record.not_after - record.not_before, record.not_after - now
    state: CertificateState = "ok"
    message = record.ocsp_error and f"OCSP: {record.ocsp_error}"
    if left_s <= 0:
        state, message = "expired", "it has expired"
    elif left_s < life_s * limits.warn_left:
        state, message = "expiring", f"it expires in {format_days(left_s, hour_digits=1)}"
    return CertificateView(
        name=record.name,
        source=record.source,
        state=state,
        message=message,
        is_only_expiry=state != "ok",
        names=record.names,
        issuer=record.issuer,
        serial=record.serial,
        not_before=record.not_before,
        not_after=record.not_after,
        ocsp_until=record.ocsp_until if record.ocsp_der else None,
    )
