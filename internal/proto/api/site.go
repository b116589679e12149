package api

import (
	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/rpc"
)

// Requests served by the process that embeds the site's NATS server.
var (
	LogSync = ofSite[LogSyncRequest, Nothing]("log.sync", rpc.Plain)
	LogInfo = ofSite[Nothing, LogInfoReply]("log.info", rpc.Plain, Repeatable)
	// LogDamaged is answered by each such process.
	LogDamaged = ofEach[Nothing, DamagedBlocks]("log.damaged", Repeatable|Monitor)
)

// DamagedBlocks names the folders in which a node keeps copies of damaged blocks of its NATS store.
type DamagedBlocks struct {
	Node    string   `json:"node"`
	Folders []string `json:"folders,omitempty"`
	// Log describes this node's server, because only one node answers [LogInfo].
	Log *LogInfoReply `json:"log,omitempty"`
	// Links is set by the server of a cluster.
	Links *Links `json:"links,omitempty"`
}

// Links names the other nodes of a cluster, as one node's NATS server sees them.
type Links struct {
	Linked []string `json:"linked,omitempty"` // it has a route to them
	// The server has lost its route to the remaining nodes. Stopped has those that refuse connections or were removed, and
	// Silent has the others.
	Stopped []string `json:"stopped,omitempty"`
	Silent  []string `json:"silent,omitempty"`
}

// LogSyncRequest asks for a stream to be synced. With Trimmed it syncs the files that a purge rewrote, and with
// CloseFront it closes the stream's front log.
type LogSyncRequest struct {
	Stream     string `json:"stream"`
	Trimmed    bool   `json:"trimmed"`
	CloseFront bool   `json:"close_front,omitempty"`
}

// LogInfoReply reports how the NATS store is synced ("files", "always" or "never"), and the server's current and
// maximum connections.
type LogInfoReply struct {
	Sync           string `json:"sync"`
	Connections    int    `json:"connections,omitempty"`
	ConnectionsMax int    `json:"connections_max,omitempty"`
	// SiteKey is the public key with which the site connects to other sites.
	SiteKey string `json:"site_key,omitempty"`
	// DiskBytes and DiskFree describe the disk of the NATS store.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	DiskFree  uint64 `json:"disk_free,omitempty"`
	// Limits are all resources that can run out there, including inodes and quotas.
	Limits []diskspace.Limit `json:"limits,omitempty"`
	// FullDisk is set if this disk is completely full. Nothing can then start at the site.
	FullDisk string `json:"full_disk,omitempty"`
	// RefusedFrontLogs are files with acknowledged writes that could not be applied.
	RefusedFrontLogs []string `json:"refused_front_logs,omitempty"`
	// Endpoint is how other hosts reach this server. It is set only with `serve --listen`.
	Endpoint Endpoint `json:"endpoint,omitzero"`
	// NotListening is why the server does not listen at Endpoint yet, or empty.
	NotListening string `json:"not_listening,omitempty"`
}

// Certificates asks each process for the certificates that it presents.
var Certificates = ofEach[Nothing, []Certificate]("certificates", Repeatable|Monitor)

// Certificate is the TLS certificate of a listener.
type Certificate struct {
	Node     string         `json:"node"`
	Listener string         `json:"listener"` // nats, nbd or http
	Expires  events.Instant `json:"expires"`
	// Reason is what is wrong with the certificate, or empty.
	Reason string `json:"reason,omitempty"`
	// Refused is set if clients reject the certificate for that reason.
	Refused bool `json:"refused,omitempty"`
}

// Dashboard asks which node serves the dashboard.
var Dashboard = ofSite[Nothing, DashboardAddress]("dashboard", rpc.Plain, Repeatable)

// DashboardAddress is where the dashboard is served.
type DashboardAddress struct {
	Node string `json:"node"`
	URL  string `json:"url"` // empty: that process serves no HTTP
}

// SiteIdentity asks which site a NATS server belongs to. Each process of the site answers, and every user may ask.
var SiteIdentity = ofEach[Nothing, Identity]("site.identity", Repeatable)

// Identity names a site.
type Identity struct {
	UUID string `json:"uuid"`
	Name string `json:"name"`
}

// AccessKeptOut tells each process with a guestbook which users the sender keeps out, and asks for its list.
var AccessKeptOut = ofEach[KeptOut, KeptOut]("site.kept-out", Repeatable)

// KeptOut lists the users that a restore has brought back, and that no operator has accepted.
type KeptOut struct {
	Users []Principal `json:"users"`
	Gate  bool        `json:"gate,omitempty"` // the list is that of the gate of an external NATS server
	// Accepted are the users that were accepted or added since the last restore. Restores counts the restores.
	Accepted []Principal `json:"accepted,omitempty"`
	Restores int         `json:"restores,omitempty"`
}

// AccessCompare asks each process with a guestbook to compare the users that the site admits with those
// that it admitted before.
var AccessCompare = ofEach[Nothing, AccessReport]("site.guests", Repeatable|Monitor)

// AccessAccept confirms the users that the site admits now, which ends the warning. It has its own subject, so that a
// read-only key cannot send it.
var AccessAccept = ofEach[Nothing, AccessReport]("site.accept-guests")

// AccessReport reports whether a site's state has gone back in time, as after a restore from backup, and how that
// changes the users that it admits.
type AccessReport struct {
	Node     string         `json:"node"`
	Restored bool           `json:"restored"`
	Changes  []AccessChange `json:"changes"`
	// Damaged says why the guestbook could not be read, until an operator has accepted the site's users.
	Damaged string `json:"damaged,omitempty"`
	// GateOf is set by a gate, to the external NATS server that has loaded its current users.
	GateOf string `json:"gate_of,omitempty"`
	// NeedGates are the external NATS servers that must each have a gate.
	NeedGates []string `json:"need_gates,omitempty"`
}

// Principal is a user that the site admits: a peer, the bearer of a token, or one of the site's own users.
type Principal struct {
	Kind string `json:"kind"` // peer, token or user
	Pool string `json:"pool,omitempty"`
	Name string `json:"name"` // a site's, a token's public id, a user's
	ID   string `json:"id,omitempty"`
	Key  string `json:"key,omitempty"` // the public half
}

// The changes and the kinds of a [Principal].
const (
	AccessAdded   = "added"   // is admitted, and was not
	AccessMissing = "missing" // is not admitted, and was
	AccessRekeyed = "rekeyed" // has a different key than before
	KindPeer      = "peer"    // another site
	KindToken     = "token"   // the bearer of a token
	KindOwnUser   = "user"    // a service or person of the site
)

// AccessChange is one change that a restored backup has caused, and how to undo it.
type AccessChange struct {
	Principal
	Change string `json:"change"` // added, missing or rekeyed
	// KeptOut is set if the site refuses the user until an operator accepts it.
	KeptOut bool       `json:"kept_out,omitempty"`
	Do      prose.Text `json:"do"`
}

// Requests that the notifier service serves.
var (
	// WebhookList is taken, so that [rpc.ErrTaken] tells a slow notifier from none.
	WebhookList    = ofSite[Nothing, []Webhook]("webhook.list", rpc.Taken, Repeatable|Monitor)
	WebhookDead    = ofSite[Nothing, []DeadLetter]("webhook.dead", rpc.Query, Repeatable|Monitor)
	WebhookRetry   = ofSite[Letters, []DeadLetter]("webhook.retry", rpc.Taken)   // those sent again
	WebhookDiscard = ofSite[Letters, []DeadLetter]("webhook.discard", rpc.Taken) // those that are dropped
)

// NotifierSubjects returns the subjects of all requests that the notifier service serves.
func NotifierSubjects() []string {
	return []string{WebhookList.Name, WebhookDead.Name, WebhookRetry.Name, WebhookDiscard.Name, NotifyList.Name, NotifyTest.Name}
}

// Webhook is a URL to which the site delivers lifecycle events.
type Webhook struct {
	Webhook string `json:"webhook"` // a hash of the URL
	Host    string `json:"host"`
	// Configured is false for a former webhook that still has dead letters.
	Configured bool `json:"configured"`
	// Backlog counts the waiting events, including the one being delivered.
	Backlog uint64 `json:"backlog"`
	Dead    int    `json:"dead"` // letters
	// Failing is why the last attempt failed, or empty.
	Failing string `json:"failing,omitempty"`
}

// DeadLetter is an event that could not be delivered.
type DeadLetter struct {
	Webhook  string                `json:"webhook"`
	Host     string                `json:"host"`
	Sequence uint64                `json:"sequence"` // of the event in LIFECYCLE
	Event    events.LifecycleNoted `json:"turn"`
	Tries    uint64                `json:"tries"`
	Error    string                `json:"error"`
	At       events.Instant        `json:"at"` // when it was given up
}

// Letters selects dead letters: all of a webhook, or one of them.
type Letters struct {
	Webhook  string `json:"webhook"`  // empty: all webhooks
	Sequence uint64 `json:"sequence"` // zero: all of the webhook
}
