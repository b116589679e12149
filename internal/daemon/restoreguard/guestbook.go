package restoreguard

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"slices"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// guestbook is the content of the file.
type guestbook struct {
	Site string `json:"site"` // UUID
	// Read is the sequence of the last message of POOLS that the file reflects, and Chain a digest of all messages up to
	// it.
	Read  uint64 `json:"read"`
	Chain string `json:"chain"`
	// Guests are the users that the site admits.
	Guests []api.Principal `json:"guests"`
	// Replaced are the former keys of the site's own users. If one of them is in use again, it came from a backup.
	Replaced []string `json:"replaced,omitempty"`

	// Restored is set from the detection of a restore until an operator accepts it. So are the next three.
	Restored bool `json:"restored,omitempty"`
	// KeptOut are the users that the restore has brought back, and Missing the valid ones that it has taken away.
	KeptOut []api.Principal `json:"kept_out,omitempty"`
	Missing []api.Principal `json:"missing,omitempty"`
	// Renewed are the restored keys of own users that have been replaced again.
	Renewed []api.Principal `json:"renewed,omitempty"`

	// Restores counts how often the log has gone back. Accepted are the guests that were accepted or added since the last time.
	// A node that was away meanwhile takes them for restored ones, and must not keep them out.
	Restores int             `json:"restores,omitempty"`
	Accepted []api.Principal `json:"accepted,omitempty"`

	// Damaged is why the previous file could not be read, until an operator accepts the users.
	Damaged string `json:"damaged,omitempty"`
	// Gated is set if a gate has run at the site.
	Gated bool `json:"gated,omitempty"`
	// Serial counts the writes, to tell the newer of two files.
	Serial uint64 `json:"serial,omitempty"`
	// Checksum covers the other fields, so that damage does not pass for a revocation. Release 0.6.0 writes none.
	Checksum uint32 `json:"checksum,omitempty"`
}

func isOwn(p api.Principal) bool { return p.Kind == api.KindOwnUser }

// record takes note of the users that the log and the data folder admit now. wentBack is set if the log does not
// continue the one that b reflects.
func (b *guestbook) record(admitted []api.Principal, wentBack bool) {
	for _, was := range b.Guests {
		if !isOwn(was) {
			continue
		}
		isSuccessor := func(p api.Principal) bool {
			return identity(p) == identity(was) && p.Key != was.Key && !slices.Contains(b.Replaced, p.Key)
		}
		if slices.ContainsFunc(admitted, isSuccessor) && !slices.Contains(b.Replaced, was.Key) {
			b.Replaced = append(b.Replaced, was.Key)
		}
	}
	if wentBack {
		valid := slices.DeleteFunc(slices.Concat(b.Guests, b.Missing), isOwn)
		b.KeptOut = slices.DeleteFunc(without(admitted, valid), isOwn)
		b.Missing = valid
		b.Restores++
		b.Accepted = nil
	} else if b.Restores > 0 {
		b.Accepted = append(b.Accepted, without(admitted, b.Guests, b.KeptOut, b.Accepted)...)
	}
	oldKeyInUse := slices.ContainsFunc(admitted, func(p api.Principal) bool { return isOwn(p) && slices.Contains(b.Replaced, p.Key) })
	b.Restored = b.Restored || wentBack || oldKeyInUse
	b.KeptOut = among(b.KeptOut, admitted)
	b.Missing = without(b.Missing, admitted)
	b.Guests = without(admitted, b.KeptOut)
	b.Accepted = among(b.Accepted, b.Guests)
}

// renew notes restored keys of own users that have just been replaced. The keys that the restore has taken away were
// not revoked, so they do not count as replaced, and the operator may put their files back.
func (b *guestbook) renew(keys []api.Principal) {
	for _, key := range keys {
		b.Guests = slices.DeleteFunc(b.Guests, func(p api.Principal) bool { return identity(p) == identity(key) })
	}
	b.Renewed = append(b.Renewed, without(keys, b.Renewed)...)
	b.Restored = b.Restored || len(keys) > 0
}

// adopt keeps out the guests that another guestbook keeps out, and admits those that it has accepted. An acceptance from
// before the last restore does not count. own has the keys of the site's own users.
func (b *guestbook) adopt(theirs api.KeptOut, own map[string]string) {
	if theirs.Restores > b.Restores {
		b.Restores = theirs.Restores
		b.Accepted = nil
	}
	if theirs.Restores == b.Restores {
		b.Guests = append(b.Guests, among(b.KeptOut, theirs.Accepted)...)
		b.KeptOut = without(b.KeptOut, theirs.Accepted)
		b.Accepted = append(b.Accepted, without(among(b.Guests, theirs.Accepted), b.Accepted)...)
	}
	for _, p := range without(among(theirs.Users, b.Guests), b.Accepted) {
		if !isOwn(p) {
			b.KeptOut = append(b.KeptOut, p)
			b.Guests = without(b.Guests, b.KeptOut)
		} else if own[p.Name] == p.Key && !slices.Contains(b.Replaced, p.Key) {
			b.Replaced = append(b.Replaced, p.Key)
		}
		b.Restored = true
	}
}

// accept takes the admitted users as the right ones. That leaves out a replaced key of an own user, which a restart
// replaces again. The site's key for its peers gives no access here, and may have been put back on purpose.
func (b *guestbook) accept(admitted []api.Principal) {
	isToken := func(p api.Principal) bool { return p.Kind == api.KindToken }
	b.Accepted = append(b.Accepted, slices.DeleteFunc(slices.Clone(b.KeptOut), isToken)...)
	b.KeptOut = without(b.KeptOut, b.Accepted) // no command removes a token, and a new one is easily made
	b.Missing = nil
	b.Renewed = nil
	b.Restored = false
	b.Damaged = ""
	b.Gated = false
	b.Replaced = slices.DeleteFunc(b.Replaced, func(key string) bool {
		return has(admitted, api.Principal{Kind: api.KindOwnUser, Name: SiteKey, Key: key})
	})
	b.record(admitted, false)
}

// notePairing admits a peer that is kept out, if it has paired again with a token that is valid.
func (b *guestbook) notePairing(peer events.PeerAdded) {
	isItsToken := func(p api.Principal) bool {
		return p.Kind == api.KindToken && p.Pool == peer.Pool && p.Name == peer.Token
	}
	if slices.ContainsFunc(b.Guests, isItsToken) {
		b.KeptOut = without(b.KeptOut, []api.Principal{grants.PrincipalOf(peer)})
	}
}

// replacedAmong returns the own users whose keys were replaced before. own has their keys by name.
func (b guestbook) replacedAmong(own map[string]string) (found []api.Principal) {
	for _, name := range slices.Sorted(maps.Keys(own)) {
		if slices.Contains(b.Replaced, own[name]) {
			found = append(found, api.Principal{Kind: api.KindOwnUser, Name: name, Key: own[name]})
		}
	}
	return found
}

// changes returns what a restore has done to the site's users. own has the keys of the site's own users.
func (b guestbook) changes(own map[string]string) []api.AccessChange {
	if !b.Restored {
		b.KeptOut = nil // only tokens, which need no attention
	}
	all := Compare(b.Missing, b.KeptOut)
	for i, c := range all {
		all[i].KeptOut = c.Change != api.AccessMissing
	}
	for _, p := range b.replacedAmong(own) {
		c := newChange(p, api.AccessRekeyed)
		c.KeptOut = p.Name != SiteKey
		all = append(all, c)
	}
	for _, p := range b.Renewed {
		if own[p.Name] != p.Key {
			p.Key = own[p.Name]
			const do = "the restored key had been replaced, so there is a new one: give its file to the key's users"
			all = append(all, api.AccessChange{Principal: p, Change: api.AccessRekeyed, Do: do})
		}
	}
	return all
}

// needsGate reports whether an external NATS server of the site depends on a gate.
func (b guestbook) needsGate() bool {
	return b.Gated || slices.ContainsFunc(slices.Concat(b.Guests, b.KeptOut), func(p api.Principal) bool { return !isOwn(p) && p.Key != "" })
}

// differsFrom reports whether a snapshot of POOLS sums up other messages than those that the guestbook file has
// recorded, which means that a backup was restored. The guestbook has a digest of the stream up to one sequence, and
// the snapshot has a digest up to its own beginning. So differsFrom extends the first digest by the messages in
// between, and compares the two. If some of those messages are purged, it cannot compare, and trusts the
// snapshot. A snapshot without a digest was made by a repair, which may have lost messages.
func (b guestbook) differsFrom(ctx context.Context, log *bus.Bus, end events.StreamSnapshotEnded) (bool, error) {
	if b.Read == 0 || b.Read >= end.Begun {
		return false, nil
	}
	if len(end.Chain) == 0 {
		return true, nil
	}
	var chain events.MessageChain
	recorded, _ := hex.DecodeString(b.Chain) // a damaged one differs
	copy(chain[:], recorded)
	err := log.ReadTo(ctx, events.StreamPools, b.Read+1, end.Begun-1, func(m bus.Message) error {
		chain = chain.Extend(m.Data)
		return nil
	})
	if errors.Is(err, bus.ErrGap) {
		return false, nil
	}
	return !slices.Equal(chain[:], end.Chain), err
}

// Replaced returns the public keys that a guestbook knows as former keys of the site's own users. The paths are those of
// [Config]. It fails if the guestbook exists and is closed to this user, because a new one would forget its revocations.
func Replaced(file, fallback string) ([]string, error) {
	b, err := loadNewest(file, fallback) // New reports damage
	if _, statErr := os.Stat(file); statErr == nil && errors.Is(err, fs.ErrPermission) {
		return nil, fault.New(fault.Denied, "the guestbook cannot be read, so revoked keys could come back: give it to this process's user: %w", err)
	}
	return b.Replaced, nil
}

// SiteOf returns the UUID of the site that a guestbook belongs to, or "" if it does not tell.
func SiteOf(file string) string {
	b, _ := load(file) // New reports damage
	return b.Site
}

// loadNewest reads the guestbook that was written last. It returns an error if one that may be newer cannot be read.
func loadNewest(file, fallback string) (guestbook, error) {
	b, err := load(file)
	inside, insideErr := load(fallback)
	switch {
	case inside.Site != "" && errors.Is(err, fs.ErrPermission): // that is why the fallback exists
		return inside, nil
	case b.Site == "":
		return inside, cmp.Or(err, insideErr)
	case inside.Site == b.Site && inside.Serial > b.Serial:
		return inside, nil
	}
	return b, nil
}

// load reads the file. A missing file yields an empty guestbook.
func load(file string) (b guestbook, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return b, err
	}
	err = json.Unmarshal(text, &b)
	hasChecksum := b.Checksum != 0 || b.Serial != 0
	if err != nil || b.Site == "" || (hasChecksum && b.Checksum != b.checksum()) {
		return guestbook{}, fmt.Errorf("%s is damaged", file)
	}
	return b, nil
}

func (b guestbook) checksum() uint32 {
	b.Checksum = 0
	text, _ := json.Marshal(b) // strings and numbers always encode
	return crc32.ChecksumIEEE(text)
}

// store replaces the file atomically and durably. If a power cut brought the old file back, a backup of the same age
// could be restored unnoticed.
func (b guestbook) store(file string) error {
	b.Checksum = b.checksum()
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	return privatefile.Replace(file, string(text)+"\n")
}
