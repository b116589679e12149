// Package site provides the identities of a process: the site, whose identity is a fact in its own NATS, and the node,
// which is this process's place in the site.
package site

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"path/filepath"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// Site is the identity of a site.
type Site struct {
	UUID string
	Name string
	// Number is part of every tag that the site claims, so that two sites never claim the same one. It changes when a peer
	// turns out to have the same number.
	Number uint16
}

// Node is one machine of a site, in one run of its process.
type Node struct {
	Site Site
	Name string
	// Zone is that of [events.Traits].
	Zone string
	// FailureTimeout is that of [events.Traits].
	FailureTimeout events.FailureTimeout
	// Incarnation is new at each start.
	Incarnation string
	// Data is the node's data folder, which holds its copies.
	Data string
	// DataID distinguishes that folder from every other; see [DataID].
	DataID string
	// URL is where other sites reach this site's NATS.
	URL string
	// Auth is set if that NATS requires authentication.
	Auth bool
	// Authority is the certificate, in PEM, of the site's own authority, which has signed what that NATS shows. It is
	// empty without `serve --listen`, and with a certificate of the operator's.
	Authority string
	// AdmitsQemu reports whether the qemus of guests can use a TCP listener of the process. It may be nil.
	AdmitsQemu func() bool
}

// ReplicaDir returns the folder of the node's copy of a directory.
func (n Node) ReplicaDir(id events.DirectoryID) string {
	return filepath.Join(n.Data, "replicas", string(id))
}

// SoftDir returns the folder of the writes that the node has accepted as a directory's soft master. It is not part of
// the copy, which can be rebuilt.
func (n Node) SoftDir(id events.DirectoryID) string { return filepath.Join(n.Data, "soft", string(id)) }

// LocksDir returns the folder with a lock file for each part of the node that has run.
func (n Node) LocksDir() string { return filepath.Join(n.Data, "locks") }

// NATSDir returns the folder of the NATS server that the node embeds, or has embedded.
func (n Node) NATSDir() string { return filepath.Join(n.Data, "nats") }

const createTries = 16

// Identify returns the site's identity. If its NATS has none yet, it creates the site under name, or under a generated
// name if that is empty. It refuses a site with another name: the name is in subjects and known to peers, and a caller
// that gives another has most likely reached the wrong NATS.
func Identify(ctx context.Context, b *bus.Bus, name string) (Site, error) {
	if name != "" {
		if err := events.CheckName(name); err != nil {
			return Site{}, fault.New(fault.Usage, "site: %w", err)
		}
	}
	for range createTries {
		// Read the end of the stream before the identity, so that the publish fails if another process creates the site in
		// between.
		state, err := b.State(ctx, events.StreamPools)
		if err != nil {
			return Site{}, err
		}
		known, err := Current(ctx, b)
		switch {
		case err == nil && (name == "" || name == known.Name):
			return known, nil
		case err == nil:
			return Site{}, fault.New(fault.Usage, "this site is called %q: leave --site out, or give that name", known.Name)
		case !errors.Is(err, bus.ErrNotFound):
			return Site{}, err
		}
		founded, err := newSite(name)
		if err != nil {
			return Site{}, err
		}
		err = publishAfter(ctx, b, state.Last, founded)
		if !errors.Is(err, bus.ErrOvertaken) {
			return founded, err
		}
	}
	return Site{}, fault.New(fault.Busy, "identify site: %w", bus.ErrOvertaken)
}

func newSite(name string) (Site, error) {
	number, err := RandomNumber(nil)
	if err != nil {
		return Site{}, err
	}
	id, err := NewID()
	if err != nil {
		return Site{}, err
	}
	return Site{UUID: id, Name: cmp.Or(name, "site-"+id[:6]), Number: number}, nil
}

// Current reads the site's identity from its NATS. It returns [bus.ErrNotFound] if there is none. If the latest message
// on the identity's subject is invalid, Current uses the last valid identity, as all readers of the stream do.
// Otherwise any user with the right to publish could keep the site from starting.
func Current(ctx context.Context, b *bus.Bus) (Site, error) {
	m, err := b.Last(ctx, events.StreamPools, (&events.SiteNumbered{}).Subject())
	var current Site
	cause := err // why the last message gave no identity
	switch {
	case err == nil:
		if current, cause = identity(m.Data); cause == nil {
			return current, nil
		}
	case !errors.Is(err, bus.ErrNotFound) || b.Replicas() == 1:
		return Site{}, err
	}

	// The whole stream is read if its last identity is invalid. It is also read after "not found" in a cluster. That
	// answer may come from a lagging replica of the stream, and a caller that believed it would create a second site.
	known := false
	err = b.ReadFacts(ctx, events.StreamPools, func(seq uint64, fact events.Fact) {
		for _, fact := range events.Expand(seq, fact) {
			if f, ok := fact.(*events.SiteNumbered); ok {
				current = Site{UUID: f.Site, Name: f.Name, Number: f.Number}
				known = true
			}
		}
	})
	switch {
	case err != nil:
		return Site{}, fmt.Errorf("identity of the site: %w", err)
	case !known:
		return Site{}, fmt.Errorf("identity of the site: message %d of stream %s: %w", m.Sequence, events.StreamPools, cause)
	}
	return current, nil
}

// identity decodes a message with the site's identity.
func identity(msg []byte) (Site, error) {
	fact, err := events.Unmarshal(msg)
	if err != nil {
		return Site{}, err
	}
	f, ok := fact.(*events.SiteNumbered)
	if !ok {
		return Site{}, fmt.Errorf("a %s says nothing of the site: %w", fact.Kind(), events.ErrCorrupt)
	}
	return Site{UUID: f.Site, Name: f.Name, Number: f.Number}, nil
}

func publishAfter(ctx context.Context, b *bus.Bus, last uint64, s Site) error {
	_, err := b.PublishAfter(ctx, events.StreamPools, last, &events.SiteNumbered{
		Site: s.UUID, Name: s.Name, Number: s.Number, At: events.InstantOf(time.Now()),
	})
	return err
}

// RandomNumber draws a site number that is not among those taken.
func RandomNumber(taken []uint16) (uint16, error) {
	used := map[uint16]bool{}
	for _, n := range taken {
		used[n] = true
	}
	if len(used) >= events.MaxSiteNumber {
		return 0, fault.New(fault.NoSpace, "all %d site numbers are taken", events.MaxSiteNumber)
	}
	for {
		n, err := rand.Int(rand.Reader, big.NewInt(events.MaxSiteNumber))
		if err != nil {
			return 0, fmt.Errorf("draw a site number: %w", err)
		}
		if number := uint16(n.Uint64()) + 1; !used[number] {
			return number, nil
		}
	}
}

// NewID returns 16 random hexadecimal digits: the id of a directory, an incarnation, an
// operation.
func NewID() (string, error) {
	var b [8]byte
	if _, err := rand.Read(b[:]); err != nil {
		return "", fmt.Errorf("draw an id: %w", err)
	}
	return hex.EncodeToString(b[:]), nil
}
