package api

import (
	"encoding/json"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/rpc"
)

// PeerTokenRequest asks for a bootstrap token.
type PeerTokenRequest struct {
	Pool    string        `json:"pool"`
	Expires time.Duration `json:"expires"` // nanoseconds; zero is 24 hours
	// OmitAuthority asks for a token without the site's authority. Only a command of release 0.6.0 sends it.
	OmitAuthority *bool `json:"omit_authority,omitempty"`
}

// PeerTokenReply carries a bootstrap token: a secret, one line of text.
type PeerTokenReply struct {
	Token   string         `json:"token"`
	Expires events.Instant `json:"expires"`
	// Enabled is set if the pool's mirroring was off and creating the token turned it on.
	Enabled bool `json:"enabled"`
}

// PeerImportRequest hands a token from another site to this one.
type PeerImportRequest struct {
	Pool      string           `json:"pool"`
	Token     string           `json:"token"`
	Direction events.Direction `json:"direction"`
	// RemotePool is the pool that the token is for, if that has another name.
	RemotePool string `json:"remote_pool,omitempty"`
}

// JoinRequest is sent by an importing site to the site that issued the token.
type JoinRequest struct {
	Pool      string           `json:"pool"`
	Token     string           `json:"token"` // the token's public id
	Secret    string           `json:"secret"`
	Site      string           `json:"site"`
	UUID      string           `json:"uuid"`
	URL       string           `json:"url"`
	Direction events.Direction `json:"direction"`
	// Number is the importing site's number; zero is not checked.
	Number uint16 `json:"number"`
	// Key is the public half of the importing site's key.
	Key string `json:"key,omitempty"`
	// Auth is set if the NATS at URL requires authentication.
	Auth bool `json:"auth,omitempty"`
	// RemotePool is the pool's name at the importing site, if that differs.
	RemotePool string `json:"remote_pool,omitempty"`
	// Authority is that of [Endpoint], for URL.
	Authority string `json:"authority,omitempty"`
	// Offer has a [KeyOffer] as its body.
	Offer *Signed `json:"key_offer,omitempty"`
}

// KeyOffer names a site's pairing key during a join. The site signs it with its site key.
type KeyOffer struct {
	Correspondents
	Endpoint          // of the sender; empty if it only receives
	Token      string `json:"token"` // the token's public id
	PairingKey string `json:"pairing_key"`
}

// JoinReply identifies the joined site, and lists the site numbers that are taken.
type JoinReply struct {
	Site    string   `json:"site"`
	UUID    string   `json:"uuid"`
	Numbers []uint16 `json:"numbers"`
	// Number is the answering site's own.
	Number uint16 `json:"number"`
	// Taken is set if the importing site's number is among Numbers. That site was not admitted, and retries with another
	// number.
	Taken bool `json:"taken"`
	// Key is the public half of the answering site's key.
	Key string `json:"key,omitempty"`
	// Offer is set if the answering site has accepted the request's offer. It has a [KeyOffer] as its body.
	Offer *Signed `json:"key_offer,omitempty"`
}

// Peer is another site that shares a pool.
type Peer struct {
	Peer      string           `json:"peer"` // its UUID
	Site      string           `json:"site"`
	URL       string           `json:"url"`
	Direction events.Direction `json:"direction"`
	Since     events.Instant   `json:"since"`
	// RemotePool is the pool's name there, if that differs.
	RemotePool string `json:"remote_pool,omitempty"`
	// SameSite is set if that pool belongs to this site.
	SameSite bool `json:"same_site,omitempty"`
	// OwnAuthority is set if the peer's certificates are from its own authority, as with `serve --listen`.
	OwnAuthority bool `json:"own_authority,omitempty"`
	// PairingKeys is set if the two sites no longer log in at each other with their site keys.
	PairingKeys bool `json:"pairing_keys,omitempty"`
	// Bandwidth caps the bytes per second of the feeds and syncs from the peer; zero: no cap.
	Bandwidth uint64 `json:"bandwidth,omitempty"`
	// Confined and AcceptRepairs are those of [events.PeerAdded].
	Confined      bool `json:"confined,omitempty"`
	AcceptRepairs bool `json:"accept_repairs,omitempty"`
}

// PeerSet changes the settings of a peer.
var PeerSet = ofSite[PeerSettings, Peer]("peer.set", rpc.Taken, Repeatable)

// PeerSettings are the settings of a peer, which is named by UUID or site name.
type PeerSettings struct {
	Pool      string `json:"pool"`
	Peer      string `json:"peer"`
	Bandwidth uint64 `json:"bandwidth"` // as in [Peer]
	// AcceptRepairs, if present, is set instead of Bandwidth. Release 0.6.0 refuses it.
	AcceptRepairs *bool `json:"accept_repairs,omitempty"`
}

// PeerRemoveRequest names a peer by UUID or site name.
type PeerRemoveRequest struct {
	Pool string `json:"pool"`
	Peer string `json:"peer"`
	// Forget drops the record of a removed peer that has not been told of its removal. Release 0.6.0 refuses it.
	Forget bool `json:"forget,omitempty"`
}

// PeerDirectories asks which directories the peers of a pool have. Policy sends [SharedList] to each that has an address.
var PeerDirectories = ofSite[Pool, []PeerListing]("peer.directories", rpc.Query, Repeatable|Monitor)

// PeerListing is a peer's side of a pool, without its drills.
type PeerListing struct {
	Peer        string          `json:"peer"` // its UUID
	Site        string          `json:"site"`
	Directories []PeerDirectory `json:"directories"`
	// Error is why the peer has given no list.
	Error prose.Text `json:"error,omitempty"`
}

// PeerDirectory is a directory in a peer's map.
type PeerDirectory struct {
	Name   string      `json:"name"` // POOL/DIR, with the pool's name at this site
	Role   events.Role `json:"role"`
	State  string      `json:"state"` // as in [Directory]
	Paused bool        `json:"paused,omitempty"`
}

// PeerContacts asks how this site and its peers reach each other.
var PeerContacts = ofSite[Nothing, Contacts]("peer.contacts", rpc.Plain, Repeatable|Monitor)

// ContactState is whether a site is reachable.
type ContactState string

// The states of a contact.
const (
	ContactUnknown ContactState = "unknown" // it is just being tried, or is not monitored
	Reachable      ContactState = "reachable"
	Unreachable    ContactState = "unreachable"
	ReceivesOnly   ContactState = "receives_only" // the peer connects to this site, and gave no address
)

// Contacts describes the reachability between a site and its peers.
type Contacts struct {
	Peers []Contact `json:"peers"`
	// Ended are the former peers that ended the peering themselves.
	Ended []EndedPeer `json:"ended"`
}

// Of returns the contacts of one pool.
func (c Contacts) Of(pool string) Contacts {
	return Contacts{
		Peers: slices.DeleteFunc(slices.Clone(c.Peers), func(p Contact) bool { return !slices.Contains(p.Pools, pool) }),
		Ended: slices.DeleteFunc(slices.Clone(c.Ended), func(e EndedPeer) bool { return e.Pool != pool }),
	}
}

// Contact is how this site and a peer reach each other, as one policy service has seen it since it started.
type Contact struct {
	Peer string `json:"peer"` // its UUID
	Site string `json:"site"`
	URL  string `json:"url"` // where it is reached
	// Pools are the pools that the peer shares.
	Pools []string `json:"pools"`
	// SiteKeyRefused is set if this site refuses the peer's site key.
	SiteKeyRefused bool `json:"site_key_refused,omitempty"`
	// Unconfined is set if this site requires keys, and the peer may still send requests to its JetStream.
	Unconfined bool `json:"unconfined,omitempty"`
	Reach
}

// Reach is the state and the counters of a contact.
type Reach struct {
	State ContactState `json:"state"`
	// StateSince is when the state began.
	StateSince events.Instant `json:"state_since"`
	Failures   uint64         `json:"failures"`   // how often contact was lost
	Recoveries uint64         `json:"recoveries"` // how often it came back
	// Error is why the peer is not reached.
	Error prose.Text `json:"error,omitempty"`
	// BackError is why the peer, by its own report, cannot reach this site. BackURL is the address that it tried.
	BackError string `json:"back_error,omitempty"`
	BackURL   string `json:"back_url,omitempty"`
	// LastHello is when a peer that only receives has last sent a hello to the node that answers.
	LastHello events.Instant `json:"last_hello,omitempty"`
}

// EndedPeer is a site that has ended its peering for a pool.
type EndedPeer struct {
	Pool string         `json:"pool"`
	Peer string         `json:"peer"`
	Site string         `json:"site"`
	At   events.Instant `json:"at"`
}

// Signed is a request from one site to another, with the sender's signature; see package peers. Unknown fields of its
// body are skipped.
type Signed struct {
	Pool      string          `json:"pool"`
	Body      json.RawMessage `json:"body"`
	Signature []byte          `json:"signature,omitempty"`
}

// Correspondents are the UUIDs of the sending and the receiving site of a request.
type Correspondents struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// Address is where a site's NATS is reached by others.
type Address struct {
	Node string `json:"node"` // the node that reports it
	URL  string `json:"url,omitempty"`
	Auth bool   `json:"auth,omitempty"` // it requires authentication
	// Authority is that of [Endpoint].
	Authority string `json:"authority,omitempty"`
}

// Hello is the body of [SharedHello]. With it a site announces its presence and its address.
type Hello struct {
	Correspondents
	Address          // without a URL if it only receives
	Pools   []string `json:"pools"` // that the sender believes it shares with the other site, by their names there
	// Answering is set if this hello is sent while answering another. The receiver replies from its current state.
	Answering bool `json:"answering,omitempty"`
	// Level is the lowest protocol level among the sender's live nodes.
	Level events.Level `json:"level,omitempty"`
	// PairingKey is the public half of the sender's pairing key.
	PairingKey string `json:"pairing_key,omitempty"`
	// DialsWithPairingKey is set if the sender no longer needs its site key to log in.
	DialsWithPairingKey bool `json:"dials_with_pairing_key,omitempty"`
	// AdmitsPairingKey is set if the sender admits the receiver's pairing key.
	AdmitsPairingKey bool `json:"admits_pairing_key,omitempty"`
	// PassHash is the hash of the sender's pass. It is empty while a node there is below [events.LevelPasses].
	PassHash string `json:"pass_hash,omitempty"`
}

// HelloReply is the reply to a [Hello].
type HelloReply struct {
	Site string `json:"site"` // the UUID of the replying site
	Address
	// Back is whether the replying site reaches the sender, and BackURL the address that it tried.
	Back      ContactState `json:"back,omitempty"`
	BackURL   string       `json:"back_url,omitempty"`
	BackError string       `json:"back_error,omitempty"`
	// Ended are those of the pools that are no longer shared.
	Ended []Ending `json:"ended,omitempty"`
	// Level is as in [Hello].
	Level events.Level `json:"level,omitempty"`
	// HasPairingKey is only sent: without it, release 0.6.0 would admit the site key again.
	HasPairingKey bool `json:"has_pairing_key,omitempty"`
	// AdmitsPairingKey is set if the replying site admits the sender's pairing key.
	AdmitsPairingKey bool `json:"admits_pairing_key,omitempty"`
}

// Ending names a peering of two sites that has ended. The pool has its name at the receiving site.
type Ending struct {
	Pool  string `json:"pool"`
	Token string `json:"token,omitempty"` // that established the peering
}

// Leave is the body of [SharedLeave].
type Leave struct {
	Correspondents
	Ending
}
