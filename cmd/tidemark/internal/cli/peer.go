package cli

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/auth/invite"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	tokenBytesMax      = 64 << 10
	defaultTokenExpiry = 24 * time.Hour
)

func newPeer(c *cli) *cobra.Command {
	return group("peer", "Manage the sites that share a pool",
		newTokenCreate(c), newTokenImport(c), newPeerSet(c),
		&cobra.Command{
			Use: "list POOL", Short: "List the peers of a pool", Args: takes(1, 1),
			RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
				peers, err := api.PeerList.Call(ctx, s, pool)
				if err != nil {
					return err
				}
				known := s.Contacts(ctx)
				lines := peerStatuses(peers, known)
				return c.Show(lines, func(t *term.Table) {
					contactRows(t, lines, peers)
					attentionRows(t, overview.PeerWarnings(known.Of(pool.Pool), s.Now(ctx)))
					noteUnconfined(t, known.Of(pool.Pool))
				})
			})),
		},
		newPeerRemove(c),
	)
}

// noteUnconfined names the peers that still have the permissions of release 0.6.0.
func noteUnconfined(t *term.Table, contacts api.Contacts) {
	for _, peer := range contacts.Peers {
		if peer.Unconfined {
			t.Message("NOTE  site " + peer.Site + " is not confined, and so can stop a directory here: upgrade both sites from release 0.6.0")
		}
	}
}

func newPeerRemove(c *cli) *cobra.Command {
	var forget bool
	cmd := &cobra.Command{
		Use: "remove POOL PEER", Short: "Remove a peer, named by site or UUID", Args: takes(2, 2),
		RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, args []string) error {
			if err := events.CheckName(args[1]); err != nil {
				return fault.New(fault.Usage, "peer: %w", err)
			}
			request := api.PeerRemoveRequest{Pool: pool.Pool, Peer: args[1], Forget: forget}
			if err := api.PeerRemove.Do(ctx, s, request); err != nil {
				return err
			}
			return c.ShowRemoved(args[1])
		})),
	}
	cmd.Flags().BoolVar(&forget, "forget", false, "forget a removed peer that could not be told, so that its UUID can pair with another key")
	return cmd
}

func newPeerSet(c *cli) *cobra.Command {
	var rate flagvalue.Rate
	var acceptRepairs bool
	cmd := &cobra.Command{
		Use: "set POOL PEER", Short: "Cap what this site receives from a peer, or accept its repairs", Args: takes(2, 2),
		Long: `--bandwidth sets one cap for the journals and syncs that this site receives from a peer,
over all its directories, pools and nodes. Run it at the site of the replicas. Replicas
that follow come first, but syncs get at least a quarter. It applies at once.

--accept-repairs lets a peer that only receives send the content of the pool's bad blocks,
with "mirror verify --repair" there. That trusts the peer with the content.`,
	}
	cmd.RunE = c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, args []string) error {
		settings := api.PeerSettings{Pool: pool.Pool, Peer: args[1], Bandwidth: uint64(rate)}
		if cmd.Flags().Changed("accept-repairs") {
			settings.AcceptRepairs = &acceptRepairs
		} else if !cmd.Flags().Changed("bandwidth") {
			return fault.New(fault.Usage, "nothing to set: give --bandwidth, like 10MiB or 50Mbit, or 0 for no cap; or --accept-repairs")
		}
		peer, err := api.PeerSet.Call(ctx, s, settings)
		if err != nil {
			return err
		}
		return c.Show(peer, func(t *term.Table) {
			switch {
			case settings.AcceptRepairs == nil:
				t.Line("bandwidth from site " + peer.Site + " to this site: " + cmp.Or(peerCap(peer), flagvalue.Unlimited))
			case peer.AcceptRepairs:
				t.Line("site " + peer.Site + " may send the content of bad blocks")
			default:
				t.Line("site " + peer.Site + " may send the content of bad blocks only as a two-way peer")
			}
		})
	}))
	cmd.Flags().Var(&rate, "bandwidth", "bytes or bits per second, like 10MiB or 50Mbit; 0: no cap")
	cmd.Flags().BoolVar(&acceptRepairs, "accept-repairs", false, "take the content of bad blocks from the peer; =false ends that")
	cmd.MarkFlagsMutuallyExclusive("bandwidth", "accept-repairs")
	return cmd
}

// peerCap formats a peer's cap, or returns "" if it has none.
func peerCap(p api.Peer) string {
	if p.Bandwidth == 0 {
		return ""
	}
	return quantity.Size(p.Bandwidth) + "/s"
}

// peerStatus is a peer with the state of this site's contact with it.
type peerStatus struct {
	api.Peer
	api.Reach
}

// peerStatuses pairs each peer with this site's record of whether the peer is reachable, which it takes from known. If
// there is no record, the state is unknown, except that a peer that is another pool of this same site counts as
// reachable.
func peerStatuses(peers []api.Peer, known api.Contacts) []peerStatus {
	lines := make([]peerStatus, len(peers))
	for i, p := range peers {
		lines[i] = peerStatus{Peer: p, State: api.ContactUnknown}
		if p.SameSite {
			lines[i].State = api.Reachable
		}
		for _, c := range known.Peers {
			if c.Peer == p.Peer {
				lines[i].Reach = c.Reach
			}
		}
	}
	return lines
}

func contactRows(t *term.Table, lines []peerStatus, peers []api.Peer) {
	t.Row("SITE", "DIRECTION", "URL", "SINCE", "STATE", "STATE SINCE", "FAILURES", "RECOVERIES", "REMOTE POOL", "BANDWIDTH")
	for _, p := range lines {
		stateSince := "-"
		if p.StateSince != 0 {
			stateSince = p.StateSince.Time().Format(time.RFC3339)
		}
		t.Row(admin.PeerName(p.Peer, peers), p.Direction, redact.URL(p.URL), p.Since.Time().Format(time.RFC3339),
			p.State, stateSince, p.Failures, p.Recoveries, cmp.Or(p.RemotePool, "-"), cmp.Or(peerCap(p.Peer), "-"))
	}
}

// attentionRows prints warnings and their remedies below a table.
func attentionRows(t *term.Table, warnings []overview.Warning) {
	if len(warnings) > 0 {
		t.Gap()
	}
	for _, w := range warnings {
		t.Message(prose.Join([]prose.Text{"ATTENTION", prose.Plain(w.What), w.Message, w.Do}, "  "))
	}
}

func newTokenCreate(c *cli) *cobra.Command {
	expires := defaultTokenExpiry
	var out string
	cmd := &cobra.Command{
		Use: "create-token POOL", Short: "Create a secret token that lets another site become a peer", Args: takes(1, 1),
		Long: `Creates a token for one other site, and enables mirroring of the pool. The token is a
secret: --out writes it to a file that only you can read, and replaces an existing file.

At a site that serves with --listen, the token also carries the site's certificate
authority, so the other site needs nothing else.`,
		RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
			if expires <= 0 {
				return fault.New(fault.Usage, "expires %s: it must be more than zero", expires)
			}
			request := api.PeerTokenRequest{Pool: pool.Pool, Expires: expires}
			if out != "-" {
				return c.saveToken(ctx, s, request, out)
			}
			reply, err := c.createToken(ctx, s, request)
			if err != nil {
				return err
			}
			if fileio.IsPublic(c.Out) {
				c.Infof("warning: the token goes to a file that every user can read; --out FILE writes it with mode 0600")
			}
			return c.Show(reply, func(t *term.Table) { t.Line(reply.Token) })
		})),
	}
	cmd.Flags().Var((*flagvalue.Expiry)(&expires), "expires", "how long the token can be imported, or the date and time at which it expires")
	cmd.Flags().StringVar(&out, "out", "-", "`file` to write the token to, with mode 0600; - for standard output")
	return cmd
}

// createToken requests the secret token with which another site becomes a peer.
func (c *cli) createToken(ctx context.Context, s *admin.Client, request api.PeerTokenRequest) (api.PeerTokenReply, error) {
	reply, err := api.PeerToken.Call(ctx, s, request)
	if reply.Enabled {
		c.Infof("mirroring of pool %s is now on", request.Pool)
	}
	return reply, err
}

// saveToken creates the secret token with which another site becomes a peer, and writes it to path. It prepares the
// file first, so that no token is created if the path is wrong.
func (c *cli) saveToken(ctx context.Context, s *admin.Client, request api.PeerTokenRequest, path string) error {
	file, err := prepareTokenFile(path)
	if err != nil {
		return err
	}
	defer file.Discard()
	reply, err := c.createToken(ctx, s, request)
	if err != nil {
		return err
	}
	if err := file.Commit(reply.Token + "\n"); err != nil {
		return fmt.Errorf("--out %s: %w", path, err)
	}
	return c.Show(map[string]string{"written": path}, func(t *term.Table) { t.Line("token written to " + path) })
}

func newTokenImport(c *cli) *cobra.Command {
	var file, remotePool string
	direction := string(events.ReceiveAndSend)
	cmd := &cobra.Command{
		Use: "import-token POOL", Short: "Become a peer of the site that a token comes from", Args: takes(1, 1),
		Long: `Makes this site a peer of the one that created a token, for one pool. A token
from a site that serves with --listen also creates the pool, if it is missing.

With --remote-pool the pool here follows a pool of another name. The followed pool may
even be at this same site. The following pool must then be new; it only receives, and
its replicas cannot be promoted.`,
		RunE: c.request(named(admin.ParsePool, func(ctx context.Context, s *admin.Client, pool api.Pool, _ []string) error {
			way := events.Direction(direction)
			if way != events.ReceiveAndSend && way != events.ReceiveOnly {
				return fault.New(fault.Usage, "direction %q: it is rx-tx or rx-only", direction)
			}
			token, err := readToken(c, file)
			if err != nil {
				return err
			}
			peer, err := api.PeerImport.Call(ctx, s, api.PeerImportRequest{
				Pool: pool.Pool, Token: token, Direction: way, RemotePool: remotePool,
			})
			if fault.ReasonOf(err) == fault.UnreadableToken {
				return fmt.Errorf("%w: copy the whole line", err)
			} else if err != nil {
				return err
			}
			return c.Show(peer, func(t *term.Table) { peerRows(t, peer) })
		})),
	}
	cmd.Flags().StringVar(&file, "token-file", "-", "`file` that holds the token, - for standard input")
	cmd.Flags().StringVar(&remotePool, "remote-pool", "", "the `pool` that the token is for, if that has another name")
	cmd.Flags().StringVar(&direction, "direction", direction, "rx-tx: both sites may follow each other; rx-only: this one follows")
	return cmd
}

func readToken(c *cli, file string) (string, error) {
	token, err := c.ReadWord(file, tokenBytesMax)
	if err != nil {
		return "", fault.New(fault.Usage, "%w: the token is the one line that `mirror peer create-token` printed", err)
	}
	if invite.Is(token) {
		return "", fault.New(fault.Usage, "this is an access token, which is for `tidemark context add`: a peer needs the token that `mirror peer create-token` prints")
	}
	return token, nil
}

func peerRows(t *term.Table, peers ...api.Peer) {
	t.Row("SITE", "DIRECTION", "URL", "SINCE")
	for _, p := range peers {
		t.Row(p.Site, p.Direction, redact.URL(p.URL), p.Since.Time().Format(time.RFC3339))
	}
}
