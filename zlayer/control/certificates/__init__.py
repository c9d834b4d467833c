"""Certificates from an ACME authority, from the cluster's own CA, or added by operators: issued, renewed and stored.

Other packages call `certificates.Certificates`. `issuer` runs all background work: `orders` at the ACME authority,
`host_checks` after failed orders, `cluster_authority`, `staples` (OCSP) and `renewal_info`. `secret_sealer` encrypts
the secrets in the store.
"""

from zlayer.control.certificates.certificates import Certificates
from zlayer.control.certificates.collector import CertificatesCollector
from zlayer.control.certificates.inspection import covers_host
from zlayer.control.certificates.unsealing import Unsealer

__all__ = ["Certificates", "CertificatesCollector", "Unsealer", "covers_host"]
