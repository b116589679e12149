package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

func newJournalReset(c *cli) *cobra.Command {
	var keep string
	var discard, local bool
	cmd := &cobra.Command{
		Use: "reset POOL/DIR", Short: "Start a new journal without clients", Args: takes(1, 1),
		Long: `Starts a new journal for a directory, without clients. Images and snapshots stay
as they are; every replica needs a resync. A reset also reopens a directory
whose journal is damaged: the images keep all that is still readable. The
command prints what is lost and does not ask for confirmation. The old journal
is kept: 'tidemark journal kept' lists it, and 'tidemark journal discard'
deletes it.

--local resets only the journal of the directory's local images, and does not
keep it. Those images keep what is readable, which is nothing if their node is
gone. It is refused while they can be opened. Other images and replicas are not
affected.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := ParseDirectory(args[0])
			if err != nil {
				return err
			}
			if keep != "" {
				s := c.client()
				defer s.Close()
				if _, err := s.ResolveAtSite(ctx, name, keep); err != nil {
					return err
				}
			}
			if local {
				return c.resetLocal(ctx, name)
			}
			lost, err := longWork[api.JournalLost](ctx, c, name, "reading the journal of "+name.String(), api.JournalLoss, api.Nothing{})
			if err == nil {
				c.Infof("%s: %s", name, resetLossText(lost))
			} else if !IsNoResponder(err) { // release 0.1.0 does not serve this request
				return err
			}
			reply, err := longWork[api.JournalResetReply](ctx, c, name, "keeping the journal of "+name.String(), api.JournalReset, api.JournalResetRequest{Discard: discard})
			if fault.CodeOf(err) == fault.Usage {
				return fault.New(fault.NotReady, "the journal of %s is left as it is: its node runs an earlier version, which does not keep old journals; update that first", name)
			} else if err != nil {
				return err
			}
			switch {
			case reply.Kept != "":
				c.Infof("%s: the old journal is kept as %s (%s): `%s` deletes it",
					name, reply.Kept, overview.Size(reply.Bytes), hints.Command("journal", "discard", name.String(), reply.Kept))
			case reply.NotKept != "":
				c.Infof("%s: the old journal is not kept: %s", name, reply.NotKept)
			}
			return c.ShowDone("reset", name.String())
		}),
	}
	cmd.Flags().StringVar(&keep, "keep", "", "the `site` whose images are kept; any other site refuses the command")
	cmd.Flags().BoolVar(&discard, "discard", false, "delete the old journal instead of keeping it")
	cmd.Flags().BoolVar(&local, "local", false, "reset only the journal of local images that cannot be opened")
	return cmd
}

func (c *cli) resetLocal(ctx context.Context, name events.DirectoryName) error {
	s := c.client()
	defer s.Close()
	reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(reqCtx, name)
	if err != nil {
		return err
	}
	outcome := "a node that lacks the content of the local images opens it without, at the next try"
	if held := d.Role == events.Master && d.State == overview.Mapped; held || !s.AbandonLocal(reqCtx, d.ID) {
		outcome, err = CallLong[string](ctx, s, d, c.timeout, api.JournalResetLocal, api.Nothing{}, func(rpc.Progress) {})
	}
	if err != nil {
		return err
	}
	c.Infof("%s: %s", name, outcome)
	return c.ShowDone("reset", name.String())
}

// AbandonLocal makes the nodes stop waiting for the content of a directory's local images. It reports whether a node
// was waiting.
func (s *Client) AbandonLocal(ctx context.Context, id events.DirectoryID) bool {
	b, err := s.Connect()
	if err != nil {
		return false // the next request reports the error
	}
	waited, _ := rpc.CallEach[bool](ctx, b.Conn(), api.LocalAbandon, id)
	return slices.Contains(waited, true)
}

// resetLossText describes what a reset discards.
func resetLossText(l api.JournalLost) string {
	var parts []string
	if l.Lost {
		parts = append(parts, fmt.Sprintf("gives up what was written behind %v, up to %v at least: the images go on as disks do that lost power there", l.After, l.Until))
	}
	if l.Messages > 0 {
		parts = append(parts, fmt.Sprintf("takes %s of history, since %s, out of the journal", overview.Size(l.Bytes), l.Since.Time().Format(time.RFC3339)))
	}
	if len(l.Clients) > 0 {
		parts = append(parts, "to be copied anew: "+strings.Join(l.Clients, ", "))
	}
	if len(parts) == 0 {
		return "gives nothing up"
	}
	return strings.Join(parts, "; ")
}
