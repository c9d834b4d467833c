"""What servers decide: admission, rollouts, placement, jobs, scaling, certificates. Never imports `node`."""

from zlayer.control.admission.admission import ANY_REVISION, Admission, AdmissionResult
from zlayer.control.admission.caller_limits_core import CallerLimits
from zlayer.control.admission.grants_core import describe_consent, with_consent
from zlayer.control.admission.outside_names_core import repository_of
from zlayer.control.admission.preview import describe_undo
from zlayer.control.admission.previews_core import policy_warnings
from zlayer.control.admission.promotion_core import Promotion, plan_promotion
from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.control.jobs.job_requests import JobRequests
from zlayer.control.loops import run_controllers
from zlayer.control.nodes.cluster_nodes import ClusterNodes
from zlayer.control.nodes.enrolment import Enrolments
from zlayer.control.nodes.join_tokens import JoinTokens
from zlayer.control.rollout.deployment_core import before_current
from zlayer.control.rollout.images_core import ReferencedImages, needed_specs
from zlayer.control.secrets.secrets import Secrets
from zlayer.control.status.decisions import Decisions
from zlayer.control.status.error_line_core import find_error_line
from zlayer.control.status.status import Deployments
from zlayer.control.status.status_core import (
    describe_deployment,
    describe_replica,
    describe_revisions,
    describe_service,
    is_settled,
    summarize_deployment,
)
from zlayer.control.status.why import Diagnostics
from zlayer.control.status.why_url_core import with_cache_result

__all__ = [
    "ANY_REVISION",
    "Admission",
    "AdmissionResult",
    "CallerLimits",
    "ClusterNodes",
    "Decisions",
    "Deployments",
    "Diagnostics",
    "Enrolments",
    "JobRequests",
    "JoinTokens",
    "ObservedDeployment",
    "Promotion",
    "ReferencedImages",
    "Secrets",
    "before_current",
    "describe_consent",
    "describe_deployment",
    "describe_replica",
    "describe_revisions",
    "describe_service",
    "describe_undo",
    "find_error_line",
    "is_settled",
    "needed_specs",
    "plan_promotion",
    "policy_warnings",
    "repository_of",
    "run_controllers",
    "summarize_deployment",
    "with_cache_result",
    "with_consent",
]
