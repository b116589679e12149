package api

import (
	"encoding/json"
	"slices"
	"time"

	"tidemark/events"
)

// PeerTokenRequest asks for a bootstrap token.
type PeerTokenRequest struct {
	Pool    string        `json:"pool"`
	Expires time.Duration `json:"expires"` // nanoseconds; zero is 24 hours
}

// PeerTokenReply carries a bootstrap token: a secret, one line of text.
type PeerTokenReply struct {
	Token   string         `json:"token"`
	Expires events.Instant `json:"expires"`
	// Enabled is set when mirroring of the pool was off and the token turned it on.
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

// JoinRequest is what an importing site says to the token's site.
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
	// Key is the public half of the importing site's key, with which it will come in.
	Key string `json:"key,omitempty"`
	// Auth: the NATS at URL lets only users in.
	Auth bool `json:"auth,omitempty"`
	// RemotePool is the pool's name at the importing site, if that is another. The first release refuses it.
	RemotePool string `json:"remote_pool,omitempty"`
}

// JoinReply tells the importing site whom it joined, and which site numbers are taken.
type JoinReply struct {
	Site    string   `json:"site"`
	UUID    string   `json:"uuid"`
	Numbers []uint16 `json:"numbers"`
	// Number is the answering site's own.
	Number uint16 `json:"number"`
	// Taken is set when the importing site's number is among Numbers: it has not been
	// let in, and asks again under another.
	Taken bool `json:"taken"`
	// Key is the public half of the answering site's key, with which it will come in.
	Key string `json:"key,omitempty"`
}

// Peer is another site that shares a pool.
type Peer struct {
	Peer      string           `json:"peer"` // its UUID
	Site      string           `json:"site"`
	URL       string           `json:"url"`
	Direction events.Direction `json:"direction"`
	Since     events.Instant   `json:"since"`
	// RemotePool is the pool's name there, if that is another.
	RemotePool string `json:"remote_pool,omitempty"`
	// SameSite: that pool is of this site.
	SameSite bool `json:"same_site,omitempty"`
}

// PeerRemoveRequest names a peer by UUID or site name.
type PeerRemoveRequest struct {
	Pool string `json:"pool"`
	Peer string `json:"peer"`
}

// PeerContacts asks how this site and its peers reach each other: Nothing -> Contacts.
const PeerContacts = "tidemark.api.peer.contacts"

// ContactState says whether a site is reached.
type ContactState string

// The states of a contact.
const (
	ContactUnknown ContactState = "unknown" // it is just being tried, or nobody keeps count
	Reachable      ContactState = "reachable"
	Unreachable    ContactState = "unreachable"
	ReceivesOnly   ContactState = "receives_only" // it comes here, and gave no address
)

// Contacts are how a site and others reach each other.
type Contacts struct {
	Peers []Contact `json:"peers"`
	// Ended are former peers that have ended it themselves.
	Ended []EndedPeer `json:"ended"`
}

// Of returns what is about one pool.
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
	// Pools are those that it shares.
	Pools []string `json:"pools"`
	Reach
}

// Reach is what is counted of a contact.
type Reach struct {
	State ContactState `json:"state"`
	// StateSince is when the state began.
	StateSince events.Instant `json:"state_since"`
	Failures   uint64         `json:"failures"`   // how often contact was lost
	Recoveries uint64         `json:"recoveries"` // how often it came back
	// Error is why the peer is not reached.
	Error string `json:"error,omitempty"`
	// BackError is why the peer does not reach this site, by its own word, and BackURL where it tried.
	BackError string `json:"back_error,omitempty"`
	BackURL   string `json:"back_url,omitempty"`
}

// EndedPeer is a site that was a peer of a pool until it ended that.
type EndedPeer struct {
	Pool string         `json:"pool"`
	Peer string         `json:"peer"`
	Site string         `json:"site"`
	At   events.Instant `json:"at"`
}

// Signed is a request from one site to another, with what proves who sent it; see package peers.
// Unknown fields of its body are skipped.
type Signed struct {
	Pool      string          `json:"pool"`
	Body      json.RawMessage `json:"body"`
	Signature []byte          `json:"signature,omitempty"`
}

// Correspondents are the UUIDs of the site that a request comes from and of the one that it is meant for.
type Correspondents struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// Address is where a site's NATS is reached by others.
type Address struct {
	Node string `json:"node"` // which of its nodes says so
	URL  string `json:"url,omitempty"`
	Auth bool   `json:"auth,omitempty"` // it lets only users in
}

// Greeting is the body of [SharedGreet]: a site says that it is there, and where.
type Greeting struct {
	Correspondents
	Address          // without a URL if it only receives
	Pools   []string `json:"pools"` // that it shares with the other site, as far as it knows, by their names there
	// Answering: it is made to answer another greeting, and is answered from what is known.
	Answering bool `json:"answering,omitempty"`
}

// GreetingReply answers a greeting.
type GreetingReply struct {
	Site string `json:"site"` // the UUID of who answers
	Address
	// Back is whether that site reaches the one that greets it, and BackURL where it tried.
	Back      ContactState `json:"back,omitempty"`
	BackURL   string       `json:"back_url,omitempty"`
	BackError string       `json:"back_error,omitempty"`
	// Ended are those of the pools that were shared and are not any more.
	Ended []Ending `json:"ended,omitempty"`
}

// Ending names a relation of two sites that is over. The pool is called as at the site that is asked.
type Ending struct {
	Pool  string `json:"pool"`
	Token string `json:"token,omitempty"` // that brought them together
}

// Leave is the body of [SharedLeave].
type Leave struct {
	Correspondents
	Ending
}
