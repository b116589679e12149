package cli

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// sourceTimeout bounds the query of the peers after a replica was added. It is short, because the command succeeds even if
// no peer answers.
const sourceTimeout = 2 * time.Second

// peerOffer is what the peers have at and below the name of a new replica.
type peerOffer struct {
	exists bool // a peer has a directory of that name
	silent bool // a peer has not answered
	below  int  // the directories below it
}

// lookAtPeers asks the pool's peers whether they have a directory of the given name, and how many directories they have
// below that name.
func lookAtPeers(ctx context.Context, s *admin.Client, name events.DirectoryName) peerOffer {
	found, err := api.MirrorAvailable.Call(ctx, s, api.PoolFilter{Pool: name.Pool})
	offer := peerOffer{silent: err != nil}
	tree := admin.Scope{DirectoryName: name, Tree: true}
	for _, d := range found.Directories {
		switch other, err := admin.ParseDirectory(d.Directory); {
		case err != nil: // a row without a directory stands for a peer that did not answer
			offer.silent = true
		case other == name:
			offer.exists = true
		case tree.Has(other):
			offer.below++
		}
	}
	return offer
}

// checkRootSource guards against a likely mistake: `mirror add POOL` adds only the pool's root directory, but the user
// may mean the whole pool. It returns an error if all peers answer, and have other directories but no root directory.
// In the other doubtful cases it only returns a warning, because a script may add a replica before its source exists.
func (c *cli) checkRootSource(ctx context.Context, s *admin.Client, root events.DirectoryName) (warnings []prose.Text, _ error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout/2)
	defer cancel()
	if _, err := s.Resolve(ctx, root); fault.CodeOf(err) != fault.NotFound {
		return nil, nil // the directory exists here or cannot be looked up, which the request to add it reports
	}
	whole := "`" + hints.Command("mirror", "add", api.TreeName(root)) + "` mirrors the whole pool"
	switch offer := lookAtPeers(ctx, s, root); {
	case offer.exists && offer.below == 0:
		return nil, nil
	case offer.exists:
		return []prose.Text{prose.Sprintf("%s alone is only the pool's root directory; %s", root.Pool, whole)}, nil
	case offer.silent || offer.below == 0:
		return []prose.Text{prose.Sprintf("nothing is mirrored yet: %s alone is the pool's root directory, which no peer is known to have; %s", root.Pool, whole)}, nil
	}
	return nil, fault.New(fault.NotFound, "%s alone is the pool's root directory, which no peer has: %s; to wait for a root directory, write %s",
		root.Pool, whole, root)
}

// sourceWarnings returns a warning if all peers answer, and none has the directory of a new replica.
func sourceWarnings(ctx context.Context, s *admin.Client, name events.DirectoryName) []prose.Text {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	copies, err := api.MirrorPeers.Call(ctx, s, name)
	mayHaveIt := func(p api.PeerCopy) bool { return p.Role != "" || p.Other || p.Error != "" }
	if err != nil || slices.ContainsFunc(copies, mayHaveIt) {
		return nil
	}
	next := "`" + hints.Command("mirror", "available", name.Pool) + "` lists what they have"
	if below := lookAtPeers(ctx, s, name).below; below > 0 {
		next = prose.Sprintf("`%s` mirrors the %s below it", hints.Command("mirror", "add", api.TreeName(name)), directoriesText(below))
	}
	return []prose.Text{prose.Sprintf("nothing is mirrored yet: the peers have no directory %s, so the replica waits for one; %s", name, next)}
}
