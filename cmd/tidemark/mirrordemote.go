package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

// sessionsShown bounds the NBD clients that a demotion names.
const sessionsShown = 20

func newMirrorDemote(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "demote POOL[/DIR]", Short: "Turn a primary into a replica, so that another site can be promoted", Args: takes(1, 1),
		Long: `Demote makes the directory read-only at this site and disconnects its NBD clients, which it
names. It also names the replicas that do not have all writes yet, or says that there is none;
"mirror promote" undoes it. POOL alone means every directory of the pool that is primary here,
and POOL/ the pool's root directory.`,
	}
	cmd.RunE = c.changeRoles(&roleVerb{
		role: events.Slave, done: "demoted",
		change: func(ctx context.Context, s *Client, name events.DirectoryName) (roleChange, error) {
			var notes []string
			if d, err := s.Resolve(ctx, name); err == nil && d.Role == events.Master {
				notes = append(s.DemotionImpact(ctx, d), localImageNotes(ctx, s, d)...) // query first: the demotion closes the copy briefly
			}
			d, err := Call[api.Directory](ctx, s, api.MirrorDemote, name)
			if err != nil {
				return roleChange{}, err
			}
			if d.Error == "" { // otherwise the copy needs the operator, as its error explains
				d, err = s.AwaitRole(ctx, name, d, events.Slave)
			}
			return roleChange{Directory: d, Notes: notes}, err
		},
		notes: func(ctx context.Context, s *Client, d api.Directory) []string { return s.LaggingSites(ctx, d) },
	})
	return cmd
}

// DemotionImpact returns notes on the clients that a demotion would cut off, and on whether another site could take
// over.
func (s *Client) DemotionImpact(ctx context.Context, d api.Directory) (notes []string) {
	ctx, cancel := context.WithTimeout(ctx, 3*demotionGrace)
	defer cancel()
	sessions, _ := CallHost[[]api.Session](ctx, s, d, api.SessionList, api.Nothing{}) // notes are best effort
	names := map[bool][]string{}
	for _, one := range sessions {
		names[one.Gateway] = append(names[one.Gateway], one.Client+" on "+one.Image)
	}
	if direct := names[false]; len(direct) > 0 {
		notes = append(notes, "attached NBD clients are disconnected, and a mounted file system gets I/O errors: "+overview.Some(direct, sessionsShown))
	}
	if gateways := names[true]; len(gateways) > 0 {
		notes = append(notes, "gateways wait until a site that they know is promoted: "+overview.Some(gateways, sessionsShown))
	}
	status, err := CallHost[api.Status](ctx, s, d, api.DirectoryStatus, api.Nothing{})
	if err == nil && status.Stream != "" && status.Split == nil && !hasRemoteReplica(status) {
		back := hints.Command("mirror", "promote", d.Pool+cmp.Or(d.Path, "/"))
		notes = append(notes, "no replica follows it at another site, so none can take over and it is read-only everywhere; `"+hints.SaidTo(s.URL(), back)+"` takes it back (with --force while a peer cannot be reached)")
	}
	return notes
}

// hasRemoteReplica reports whether a primary has a replica at another site that will receive its demotion.
func hasRemoteReplica(s api.Status) bool {
	return slices.ContainsFunc(s.Replicas, func(r api.Replica) bool {
		return !r.SameSite && r.State != api.ReplicaUnheard && r.State != api.ReplicaDisconnected
	})
}

// LaggingSites returns notes on the pool's other sites that have not received a demotion within [demotionGrace].
func (s *Client) LaggingSites(ctx context.Context, d api.Directory) []string {
	ctx, cancel := context.WithTimeout(ctx, 3*demotionGrace)
	defer cancel()
	status, err := CallHost[api.Status](ctx, s, d, api.DirectoryStatus, api.Nothing{})
	if err != nil {
		return nil
	}
	for deadline := time.Now().Add(demotionGrace); ; {
		copies, err := Call[[]api.PeerCopy](ctx, s, api.MirrorPeers, events.DirectoryName{Pool: d.Pool, Path: d.Path})
		if err != nil {
			return nil
		}
		lacking := laggingNotes(copies, status.Position)
		if len(lacking) == 0 || time.Now().After(deadline) || !wait.Sleep(ctx, RetryDelay) {
			return lacking
		}
	}
}

// laggingNotes returns a note for each site that is not ready for an orderly promotion.
func laggingNotes(copies []api.PeerCopy, end events.Mark) []string {
	var notes []string
	for _, p := range copies {
		switch {
		case p.Other:
		case p.Error != "":
			notes = append(notes, fmt.Sprintf("whether site %s has everything is not known: %s", p.Site, p.Error))
		case p.Role == events.Slave && p.Position.Position < end.Position:
			notes = append(notes, fmt.Sprintf("site %s has it up to %s, and has yet to get everything up to %s: it can be promoted then",
				p.Site, p.Position.Position, end.Position))
		}
	}
	return notes
}
