package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about invited keys, served by the policy service.
var (
	AccessInvite = ofSite[InviteRequest, InviteReply]("site.invite", rpc.Taken)
	AccessList   = ofSite[Nothing, []AccessKey]("site.keys", rpc.Query, Repeatable)
	AccessRevoke = ofSite[RevokeRequest, AccessKey]("site.revoke", rpc.Taken)
)

// AccessAdmitted asks which keys a NATS server admits. Each process that embeds one and requires keys answers, and so
// does the gate of each external one.
var AccessAdmitted = ofEach[AdmittedRequest, Admitted]("site.admitted", Repeatable)

// KindInvited is the kind of a [Principal] that was invited.
const KindInvited = "invited"

// InviteRequest asks the site to admit a key.
type InviteRequest struct {
	Role string `json:"role"`
	Name string `json:"name,omitempty"` // empty: ROLE-N
	Key  string `json:"key"`            // the public half; the sender keeps the seed
}

// InviteReply has what an access token needs besides the key's seed.
type InviteReply struct {
	AccessKey
	Site     string   `json:"site"`
	UUID     string   `json:"uuid"`
	Endpoint Endpoint `json:"endpoint"`
}

// RevokeRequest asks the site to refuse an invited key from now on.
type RevokeRequest struct {
	Name string `json:"name"`
	// Sender is the sender's own public key, if it has one. That key is not revoked, because the sender would get no reply.
	Sender string `json:"sender,omitempty"`
}

// AccessKey is a key that the site admits.
type AccessKey struct {
	Name string `json:"name"`
	Role string `json:"role"`
	Key  string `json:"key"` // the public half
	// BuiltIn is set for a key in the data folder, which cannot be revoked. Since is when any other was invited.
	BuiltIn bool           `json:"built_in"`
	Since   events.Instant `json:"since,omitempty"`
}

// AdmittedRequest names a public key, or none.
type AdmittedRequest struct {
	Key string `json:"key,omitempty"`
}

// Admitted is the answer of one NATS server.
type Admitted struct {
	Node string `json:"node"`
	// Admitted is set if the server admits the request's key. Otherwise it has no connection with that key.
	Admitted bool        `json:"admitted"`
	BuiltIn  []AccessKey `json:"built_in"`
	// Pending is set while the server or the guestbook may lack a change of that key.
	Pending bool `json:"pending,omitempty"`
	// Gate is set if the server is external. Node is then its name, or empty if the gate has not found it.
	Gate bool `json:"gate,omitempty"`
}
