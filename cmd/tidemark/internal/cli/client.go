package cli

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

const (
	readsStrict  = "strict"
	readsLenient = "lenient"
)

func newClient(c *cli) *cobra.Command {
	return group("client", "Manage the gateways and programs that a directory knows",
		newClientList(c), newClientEvict(c), newClientClear(c), newClientHandOver(c), newClientSet(c))
}

type clientsFunc func(ctx context.Context, s *admin.Client, name events.DirectoryName, which string) error

// requestClients returns the run function of a command whose arguments are POOL/DIR [CLIENT]. That function calls f
// with the parsed directory and with CLIENT, which is "" if it was left out. The deadline is --timeout, as in
// [cli.request].
func requestClients(c *cli, f clientsFunc) func(*cobra.Command, []string) error {
	return c.request(func(ctx context.Context, s *admin.Client, args []string) error {
		name, err := admin.ParseDirectory(args[0])
		which := strings.TrimSpace(strings.Join(args[1:], ""))
		switch {
		case err != nil:
			return err
		case len(args) > 1 && which == "": // a script's unset variable must not mean all
			return fault.New(fault.Usage, "CLIENT is empty: give an id or a name, or leave it out")
		}
		return f(ctx, s, name, which)
	})
}

func newClientList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list POOL/DIR [CLIENT]", Short: "List the clients of a directory", Args: takes(1, 2),
		Long: `Lists the gateways and programs that a directory knows, or those with the id or
name CLIENT. Programs that speak NBD to a node directly are not among them.

  connected   it is served
  recovering  it replays its writes, or a recovery waits for it
  delayed     it is away, and recovers when it returns
  stale       away for longer than --keep-for; forgotten when a new client comes
  evicted     its rights have ended; writes that it still delivers are refused

COMMITTED is the position of its newest request that is safe. GAP is set if the client
may have answered requests that the journal lacks, and shows the number of the first.
OPEN shows IMAGE:evicted if the client was evicted from that image and has not opened
it since.`,
		RunE: requestClients(c, func(ctx context.Context, s *admin.Client, name events.DirectoryName, which string) error {
			all, err := api.ClientList.Call(ctx, s.HostOf(name), api.Nothing{})
			if err != nil {
				return err
			}
			if which != "" {
				all = slices.DeleteFunc(all, func(k api.KnownClient) bool { return !strings.EqualFold(k.ID.String(), which) && k.Name != which })
				if len(all) == 0 {
					return fault.New(fault.NotFound, "there is no client %.100q: see `%s`", which, hints.Command("client", "list", name.String()))
				}
			}
			return c.Show(term.List(all), func(t *term.Table) { clientRows(t, all) })
		}),
	}
}

// clientRows prints the table of `client list`, with a row for each gateway or program that the directory knows. The
// column OPEN also shows the images from which a client was evicted, unless the client is evicted altogether.
func clientRows(t *term.Table, all []api.KnownClient) {
	t.Row("ID", "NAME", "STATE", "AWAY", "COMMITTED", "GAP", "OPEN", "REFUSED", "REASON")
	for _, k := range all {
		var away, committed string
		if k.SecondsAway > 0 {
			away = quantity.Seconds(k.SecondsAway)
		}
		if k.LastCommitted != 0 {
			committed = k.LastCommitted.String()
		}
		open := slices.Clone(k.Open)
		if k.State != api.ClientEvicted {
			for _, image := range k.EvictedFrom {
				open = append(open, api.OpenImage{Image: image, Mode: api.ClientEvicted})
			}
		}
		t.Row(k.ID, k.Name, k.State, away, committed, overview.GapText(k.Gap), overview.OpenImagesText(open), k.Refused, k.Reason)
	}
}

func newClientEvict(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "evict POOL/DIR [CLIENT]", Short: "End a client's right to its images", Args: takes(1, 2),
		Long: `Closes all images that a client has open. No later recovery (see
'tidemark help client set') waits for that client. CLIENT is an id or a name. Without
it, all clients that are away are evicted.

The guests of an evicted client get errors until they reopen their images.
Writes that it has not delivered are refused when it returns, and kept in a
conflict image. With -o json, prints the clients as they were before.`,
		RunE: requestClients(c, dismissClients(c, api.ClientEvict, "evicted", "no client is away: name one to evict it while it is connected",
			"writes that an evicted client has not delivered are refused when it returns, and kept in a conflict image")),
	}
}

func newClientClear(c *cli) *cobra.Command {
	clearClients := dismissClients(c, api.ClientClear, "cleared", "no client is stale or evicted: name one to clear it while it is delayed",
		"a cleared client that returns joins as a new one; writes that it has not delivered are kept in a conflict image")
	return &cobra.Command{
		Use: "clear POOL/DIR [CLIENT]", Short: "Forget a client that is away or evicted, or accept an image's lost writes", Args: takes(1, 2),
		Long: `Removes a client from the directory's list, and closes the images it has open.
CLIENT is an id or a name. Without it, all stale and evicted clients are cleared.
A connected client must be stopped or evicted first.

A cleared client that returns joins as a new one. Writes that it has not delivered
are kept in a conflict image. With -o json, prints the clients as they were before.

After an image has lost answered writes, gateways and soft masters fail its requests.
With POOL/DIR/IMAGE, the command accepts the loss and ends those errors. It also makes
a gateway stop waiting for a guest whose connection broke. Stop the guest first: if it
connects again, nothing tells it of the loss.`,
		RunE: requestClients(c, func(ctx context.Context, s *admin.Client, name events.DirectoryName, which string) error {
			err := clearClients(ctx, s, name, which)
			image, parseErr := admin.ParseImage(name.String())
			if fault.CodeOf(err) != fault.NotFound || which != "" || parseErr != nil {
				return err
			}

			// There is no such directory, so the argument may name an image.
			switch imageErr := api.ClientClearImage.Do(ctx, s.HostOf(image.DirectoryName), api.ImageRequest{Image: image.Image}); {
			case fault.CodeOf(imageErr) == fault.NotFound:
				return fault.New(fault.NotFound, "%w; nor is there such an image", err)
			case imageErr != nil:
				return imageErr
			}
			return c.Show(map[string]string{"cleared": image.String()}, func(t *term.Table) { t.Row("cleared " + image.String()) })
		}),
	}
}

func newClientHandOver(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "hand-over POOL/DIR/IMAGE", Short: "Make an image's writer give up its right to write", Args: takes(1, 1),
		Long: `Makes all answered writes of the image safe, and takes the right to write from its
writer. The next client that writes gets the right. Use it when a guest has moved to
another host while its old connection stays open.

The former writer keeps the image open. Once another client has written, the former
writer gets errors for its writes, and for reads of data that has changed.`,
		RunE: c.request(named(admin.ParseImage, func(ctx context.Context, s *admin.Client, name events.ImageName, _ []string) error {
			done, err := api.ClientHandOver.Call(ctx, s.HostOf(name.DirectoryName), api.ImageRequest{Image: name.Image})
			if err != nil {
				return err
			}
			return c.Show(done, func(t *term.Table) {
				if done.From == "" {
					t.Row(done.Image + " has no writer")
				} else {
					t.Row(done.From + " has handed " + done.Image + " over")
				}
			})
		})),
	}
}

// dismissClients returns the work of `client evict` or `client clear`, which sends request to the directory's host. For
// each affected client it prints the client's name after done, which is "evicted" or "cleared". It then prints
// consequenceText, or noneText if no client was affected.
func dismissClients(
	c *cli, request api.HostRequest[api.ClientRequest, []api.KnownClient], done, noneText, consequenceText string,
) clientsFunc {
	return func(ctx context.Context, s *admin.Client, name events.DirectoryName, which string) error {
		all, err := request.Call(ctx, s.HostOf(name), api.ClientRequest{Client: which})
		if err != nil {
			return err
		}
		err = c.Show(term.List(all), func(t *term.Table) {
			for _, k := range all {
				t.Row(done + " " + overview.ClientName(k))
			}
		})
		if len(all) == 0 {
			c.Infof("%s", noneText)
		} else {
			c.Infof("%s %d of the clients of %s: %s", done, len(all), name, consequenceText)
		}
		return err
	}
}

func newClientSet(c *cli) *cobra.Command {
	var r api.ClientSetRequest
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Show or change how a directory treats its clients", Args: takes(1, 1),
		Long: `Only the given flags change; without flags the command shows the settings. They
are kept in the journal, so they hold at every site that becomes primary.

After a power cut or a forced promotion, the journal may lack writes that clients have
answered. The directory then starts with a recovery: other requests wait while the
clients send those writes again. A client may have read data that stays lost. With
--reads strict it then gets errors; with lenient it goes on.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			set, err := api.ClientSet.Call(ctx, s.HostOf(name), r)
			if err != nil {
				return err
			}
			span := func(seconds float64) time.Duration { return time.Duration(math.Round(seconds*1e3)) * time.Millisecond }
			return c.Show(set, func(t *term.Table) {
				t.Row("SETTING", "VALUE")
				t.Row("reads", set.Reads)
				t.Row("commit-on-sharing", set.CommitOnSharing)
				t.Row("window", span(set.WindowSeconds))
				t.Row("keep-for", span(set.KeepForSeconds))
				t.Row("keep-most", set.KeepMost)
			})
		}),
	}
	f := cmd.Flags()
	f.Var(optional(&r.Lenient, "mode", parseReads), "reads", "strict or lenient (initially strict)")
	commitOnSharing := f.VarPF(optional(&r.CommitOnSharing, "bool", parseBool), "commit-on-sharing", "",
		"make one client's write safe before another client reads or overwrites the same object")
	commitOnSharing.NoOptDefVal = "true"
	f.Var(optional(&r.Window, "duration", quantity.ParseDuration), "window", "how long a recovery waits for a client, 100ms to 1h (initially 15s)")
	f.Var(optional(&r.KeepFor, "duration", quantity.ParseDuration), "keep-for", "how long a client may be away before it is stale (initially 7d)")
	f.Var(optional(&r.KeepMost, "int", parseClientCount), "keep-most", "how many clients that are away are kept (initially 1024)")
	return cmd
}

// optionalFlag leaves a pointer nil unless the flag is given.
type optionalFlag struct {
	set  func(string) error
	kind string
}

// optional returns a flag that parses its text and points *to at the result. kind is the name of its type in the help.
func optional[T any](to **T, kind string, parse func(string) (T, error)) optionalFlag {
	set := func(text string) error {
		v, err := parse(strings.TrimSpace(text))
		*to = &v
		return err
	}
	return optionalFlag{set: set, kind: kind}
}

// Set implements pflag.Value.
func (f optionalFlag) Set(text string) error { return f.set(text) }

// String implements pflag.Value.
func (optionalFlag) String() string { return "" }

// Type implements pflag.Value.
func (f optionalFlag) Type() string { return f.kind }

// parseReads parses the value of --reads, and returns true for lenient.
func parseReads(text string) (bool, error) {
	lenient := strings.EqualFold(text, readsLenient)
	if !lenient && !strings.EqualFold(text, readsStrict) {
		return false, fmt.Errorf("%q: say strict or lenient", text)
	}
	return lenient, nil
}

func parseBool(text string) (bool, error) {
	on, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("%q: say true or false", text)
	}
	return on, nil
}

func parseClientCount(text string) (uint32, error) {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%q is no number of clients", text)
	}
	return uint32(n), nil
}
