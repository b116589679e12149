package events

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Direction is the direction in which directories may be mirrored between this site and a peer.
type Direction string

// The directions of a peer.
const (
	ReceiveAndSend Direction = "rx-tx"   // both sites may follow each other
	ReceiveOnly    Direction = "rx-only" // this site may follow the peer, which does not follow it
	SendOnly       Direction = "tx-only" // the other end of rx-only
)

// PoolCreated records that a pool was created.
type PoolCreated struct {
	Pool string  `json:"pool"`
	At   Instant `json:"at"`
	// Masters is as in [PoolConfigured], and applies until the first of those.
	Masters int `json:"masters,omitempty"`
}

// PoolConfigured records the settings of a pool at this site. The newest one applies, until the pool is removed.
type PoolConfigured struct {
	Pool string `json:"pool"`
	// Masters is the default number of masters of the directories that are added from now on. Zero means one.
	Masters int `json:"masters,omitempty"`
	// ScrubEvery is in nanoseconds. Zero means [ScrubEveryDefault]; see also [ScrubNever].
	ScrubEvery time.Duration `json:"scrub_every,omitempty"`
	At         Instant       `json:"at"`
}

// Values of a pool's scrub interval.
const (
	ScrubEveryDefault               = 30 * 24 * time.Hour
	ScrubNever        time.Duration = -1
)

// ScrubInterval returns how often the copies of the pool's directories are scrubbed. Zero means never.
func (f PoolConfigured) ScrubInterval() time.Duration {
	if f.ScrubEvery < 0 { // ScrubNever
		return 0
	}
	return cmp.Or(f.ScrubEvery, ScrubEveryDefault)
}

// PoolRemoved records that an empty pool was removed.
type PoolRemoved struct {
	Pool string  `json:"pool"`
	At   Instant `json:"at"`
}

// MirrorEnabled records that the directories of a pool may be mirrored.
type MirrorEnabled struct {
	Pool string  `json:"pool"`
	At   Instant `json:"at"`
}

// MirrorDisabled records that a pool's directories are no longer mirrored, in either direction.
type MirrorDisabled struct {
	Pool string  `json:"pool"`
	At   Instant `json:"at"`
}

// TokenCreated records that a bootstrap token was issued. It contains only the SHA-256 of the secret, against which the
// bearer is checked.
type TokenCreated struct {
	Pool       string  `json:"pool"`
	Token      string  `json:"token"` // the token's public id
	SecretHash []byte  `json:"secret_hash"`
	Expires    Instant `json:"expires"`
	At         Instant `json:"at"`
	// Key is the public key with which the bearer connects in order to join. It is empty if the site's NATS requires no
	// authentication.
	Key string `json:"key,omitempty"`
}

// PeerAdded records that another site became a peer of a pool, or that a peer has a new address or other
// [PairingKeys]. In the second case all other fields are unchanged, including At.
type PeerAdded struct {
	Pool string `json:"pool"`
	Peer string `json:"peer"` // the peer site's UUID
	Site string `json:"site"` // its name
	// URL is the address of the peer's NATS. It is empty if the peer only receives, so that nothing can be followed from
	// it.
	URL       string    `json:"url"`
	Direction Direction `json:"direction"`
	// Number is the peer's site number, or zero if unknown.
	Number uint16 `json:"number,omitempty"`
	// Token is the bootstrap token that joined the two sites. Both identify the relation by it. Release 0.1.0 has
	// stored it only at the site that created it.
	Token string  `json:"token,omitempty"`
	At    Instant `json:"at"`
	// Key is the public half of the peer's site key, with which it signs its messages, and connects to this site unless
	// PairingKeyOnly is set. If it is empty, the peer can connect only if this site requires no authentication.
	Key string `json:"key,omitempty"`
	// Auth is set if the peer's NATS requires authentication. This site then connects with its own key.
	Auth bool `json:"auth,omitempty"`
	// RemotePool is the pool's name at the peer, or empty if it is the same.
	RemotePool string `json:"remote_pool,omitempty"`
	// SameSite is set if the other pool belongs to this site. The pool that follows has the site itself as its peer. The
	// pool that is followed identifies the other one by [CopyPeer].
	SameSite bool `json:"same_site,omitempty"`
	// Authority is the certificate, in PEM, of the peer's own authority. It is trusted for this peer alone, and no other
	// is. Like URL it may change.
	Authority string `json:"authority,omitempty"`
	PairingKeys
	// Bandwidth caps the bytes per second of the feeds and syncs from the peer, over all pools; zero: no cap.
	Bandwidth uint64 `json:"bandwidth,omitempty"`
	// AcceptRepairs is set if an operator lets a peer that only receives send the content of bad blocks.
	AcceptRepairs bool `json:"accept_repairs,omitempty"`
}

// PairingKeys says how two sites log in at each other. A site's pairing key is a key that the site uses at a single
// peer. With one key for all peers, a peer could pass another peer's login challenge on to the site, and log in there
// with the site's answer. A pairing that release 0.3.0 or earlier has stored lacks these fields, until hellos add them.
type PairingKeys struct {
	// PairingKey is the public half of the peer's pairing key, which this site admits.
	PairingKey string `json:"pairing_key,omitempty"`
	// PairingKeyOnly is set once the peer uses PairingKey. This site then refuses the peer's site key.
	PairingKeyOnly bool `json:"pairing_key_only,omitempty"`
	// DialsWithPairingKey is set while this site logs in at the peer with its own pairing key.
	DialsWithPairingKey bool `json:"dials_with_pairing_key,omitempty"`
	// PassHash is the hash of the peer's pass, a secret that its followers send with their requests. While it is set, a
	// request in the peer's name needs that pass. Only the peer's signed hello changes it.
	PassHash string `json:"pass_hash,omitempty"`
	// Confined is set once all nodes of both sites have been at [LevelPasses]. The peer then may send nothing to this
	// site's JetStream. That protects this site from the peer, so no hello clears it.
	Confined bool `json:"confined,omitempty"`
}

// PoolThere returns the pool's name at the peer.
func (f PeerAdded) PoolThere() string { return cmp.Or(f.RemotePool, f.Pool) }

// There returns the name that a directory of the pool has at the peer.
func (f PeerAdded) There(name DirectoryName) DirectoryName {
	name.Pool = cmp.Or(f.RemotePool, name.Pool)
	return name
}

// FollowsOwnSite reports whether the pool holds copies of another pool of its site.
func (f PeerAdded) FollowsOwnSite() bool { return f.SameSite && f.Direction == ReceiveOnly }

// CopyPeer returns the UUID and the site name under which a pool follows another pool of the same site. uuid and site
// are the site's real UUID and name, and pool is the pool that follows. That pool needs an identity of its own: under
// the site's real identity, the followed journal would mistake the follower for the copy of the journal's owner.
func CopyPeer(uuid, site, pool string) (peer, name string) {
	return fmt.Sprintf("%016x", xxhash.Sum64String(uuid+"/"+pool)), site + ":" + pool
}

// PeerRemoved records that a site is no longer a peer of a pool.
type PeerRemoved struct {
	Pool string  `json:"pool"`
	Peer string  `json:"peer"`
	At   Instant `json:"at"`
	// ByPeer is set if the other site ended the relation, and so need not be notified.
	ByPeer bool `json:"by_peer,omitempty"`
}

// SiteNumbered records the number that the site puts into the tags that it claims from then on. The number is chosen at
// random, and chosen again if a peer turns out to have the same.
type SiteNumbered struct {
	Site   string  `json:"site"` // the site's UUID
	Name   string  `json:"name"`
	Number uint16  `json:"number"` // 1 to MaxSiteNumber
	At     Instant `json:"at"`
	// Compacted is set from the site's first compaction on. The fact is then stored under a kind that releases 0.1.0 and
	// 0.2.0 cannot read, so they do not start. They would take what is left of the streams for all that ever happened.
	Compacted bool `json:"compacted,omitempty"`
}

// PeerRemovalTold records that a former peer of a pool has been notified of its removal.
type PeerRemovalTold struct {
	Pool string  `json:"pool"`
	Peer string  `json:"peer"`
	At   Instant `json:"at"`
}

func poolSubject(pool, what string) string { return "tidemark.pool." + Token(pool) + "." + what }

// Kind and Subject implement [Fact].

func (*PoolCreated) Kind() string    { return "pool_created" }
func (*PoolConfigured) Kind() string { return "pool_configured" }
func (*PoolRemoved) Kind() string    { return "pool_removed" }
func (*MirrorEnabled) Kind() string  { return "mirror_enabled" }
func (*MirrorDisabled) Kind() string { return "mirror_disabled" }
func (*TokenCreated) Kind() string   { return "token_created" }
func (*PeerAdded) Kind() string      { return "peer_added" }
func (*PeerRemoved) Kind() string    { return "peer_removed" }

func (f *SiteNumbered) Kind() string {
	if f.Compacted {
		return "upgrade_tidemark_to_run_this_site" // a reader that does not know a kind quotes it in its error
	}
	return "site_numbered"
}

func (*PeerRemovalTold) Kind() string { return "peer_removal_told" }

func (f *PeerRemovalTold) Subject() string { return poolSubject(f.Pool, f.Kind()) }

func (f *PoolCreated) Subject() string    { return poolSubject(f.Pool, f.Kind()) }
func (f *PoolConfigured) Subject() string { return poolSubject(f.Pool, f.Kind()) }
func (f *PoolRemoved) Subject() string    { return poolSubject(f.Pool, f.Kind()) }
func (f *MirrorEnabled) Subject() string  { return poolSubject(f.Pool, f.Kind()) }
func (f *MirrorDisabled) Subject() string { return poolSubject(f.Pool, f.Kind()) }
func (f *TokenCreated) Subject() string   { return poolSubject(f.Pool, f.Kind()) }
func (f *PeerAdded) Subject() string      { return poolSubject(f.Pool, f.Kind()) }
func (f *PeerRemoved) Subject() string    { return poolSubject(f.Pool, f.Kind()) }
func (f *SiteNumbered) Subject() string   { return "tidemark.pool.site_numbered" }
