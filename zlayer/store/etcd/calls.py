"""The methods of etcd's gRPC API that zlayer uses, with their message types (messages.proto)."""

from typing import Generic, TypeVar

from google.protobuf.message import Message

from zlayer.store.etcd import messages_pb2 as pb

Request = TypeVar("Request", bound=Message)
Answer = TypeVar("Answer", bound=Message)


class Method(Generic[Request, Answer]):
    """A gRPC method. `writes`: after a lost response, it is unknown whether the call was executed."""

    def __init__(self, path: str, request: type[Request], answer: type[Answer], *, writes: bool = False) -> None:
        self.path = f"/etcdserverpb.{path}"
        self.request = request
        self.answer = answer
        self.writes = writes


RANGE = Method("KV/Range", pb.RangeRequest, pb.RangeResponse)
TXN = Method("KV/Txn", pb.TxnRequest, pb.TxnResponse, writes=True)
COMPACT = Method("KV/Compact", pb.CompactRequest, pb.CompactResponse)  # can be repeated safely
WATCH = Method("Watch/Watch", pb.WatchRequest, pb.WatchResponse)
GRANT = Method("Lease/LeaseGrant", pb.GrantRequest, pb.GrantResponse)  # a lease that was created twice expires
REVOKE = Method("Lease/LeaseRevoke", pb.RevokeRequest, pb.RevokeResponse, writes=True)
KEEP = Method("Lease/LeaseKeepAlive", pb.KeepRequest, pb.KeepResponse)
MEMBERS = Method("Cluster/MemberList", pb.MemberListRequest, pb.MembersResponse)
ADD_MEMBER = Method("Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse, writes=True)
REMOVE_MEMBER = Method("Cluster/MemberRemove", pb.MemberRequest, pb.MembersResponse, writes=True)
PROMOTE_MEMBER = Method("Cluster/MemberPromote", pb.MemberRequest, pb.MembersResponse, writes=True)
UPDATE_MEMBER = Method("Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MembersResponse)  # can be repeated safely
ALARM = Method("Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse)
STATUS = Method("Maintenance/Status", pb.Empty, pb.StatusResponse)
HASH = Method("Maintenance/HashKV", pb.HashRequest, pb.HashResponse)
# the request of MoveLeader has the same fields as MemberRequest
MOVE_LEADER = Method("Maintenance/MoveLeader", pb.MemberRequest, pb.Empty)
DEFRAGMENT = Method("Maintenance/Defragment", pb.Empty, pb.Empty)
