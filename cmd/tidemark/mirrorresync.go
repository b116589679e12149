package main

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

func newMirrorResync(c *cli) *cobra.Command {
	var keepRefused bool
	var keep, from string
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use: "resync POOL/DIR", Short: "Discard this site's changes and follow the primary again", Args: takes(1, 1),
		Long: `Makes this site's copy of a directory equal to the primary's, and discards
changes that only this site has. Only differences are copied, and the old copy
stays readable until that is done. The resync runs in the background and
survives restarts; 'tidemark mirror status' shows its progress.

--keep SITE requires that SITE is another site and is primary. If the directory
is primary here too, it is demoted first. A copy that cannot be opened can also
be rebuilt from a demoted site.

A replica belongs to the directory that it first followed. --from SITE switches
it to SITE's directory of this name, even an unrelated one, and implies
--keep-refused.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			if keep != "" {
				if err := s.YieldTo(ctx, name, keep); err != nil {
					return err
				}
			}
			d, err := Call[api.Directory](ctx, s, api.MirrorResync, api.Resync{
				DirectoryName: name, KeepRefused: keepRefused || from != "" && !cmd.Flags().Changed("keep-refused"), From: from,
			})
			if err != nil {
				return err
			}
			return c.Show(d, func(t *Table) { directoryRows(t, d) })
		}),
	}
	cmd.Flags().BoolVar(&keepRefused, "keep-refused", false, "keep the discarded changes as images named NAME.conflict-…")
	cmd.Flags().StringVar(&keep, "keep", "", "the `site` whose content is kept; that site refuses the command")
	cmd.Flags().StringVar(&from, "from", "", "the `site` to follow from now on, even if its directory is unrelated")
	return cmd
}

// ResolveAtSite resolves a directory, and fails unless the client's site is keep, the site whose content is to be kept.
func (s *Client) ResolveAtSite(ctx context.Context, name events.DirectoryName, keep string) (api.Directory, error) {
	site, err := Call[api.Site](ctx, s, api.SiteInfo, api.Nothing{})
	if err != nil {
		return api.Directory{}, err
	}
	if site.Name != keep {
		return api.Directory{}, fault.New(fault.Busy, "this is site %s, and the content of %s at site %s is to be kept: set --nats-url to that site", site.Name, name, keep)
	}
	return s.Resolve(ctx, name)
}

// YieldTo checks that the site keep is primary of a directory, and demotes the directory here if necessary.
func (s *Client) YieldTo(ctx context.Context, name events.DirectoryName, keep string) error {
	site, err := Call[api.Site](ctx, s, api.SiteInfo, api.Nothing{})
	if err != nil {
		return err
	}
	if site.Name == keep {
		return fault.New(fault.Busy, "this is site %s, whose content of %s is to be kept: set --nats-url to the site that discards its changes", keep, name)
	}
	d, err := s.Resolve(ctx, name)
	if err != nil {
		return err
	}
	copies, err := Call[[]api.PeerCopy](ctx, s, api.MirrorPeers, name)
	if err != nil {
		return err
	}
	ok, open := "", true
	if d.Role == events.Slave { // at the end of a chain, the primary may not be a peer
		status, err := CallHost[api.Status](ctx, s, d, api.DirectoryStatus, api.Nothing{})
		ok, open = status.Primary, err == nil && status.Stream != ""
	}
	if err := checkKeptIsPrimary(name, d.Role, keep, ok, open, copies); err != nil || d.Role == events.Slave {
		return err
	}
	return s.endOwnership(ctx, name)
}

// endOwnership demotes a directory and waits until this site no longer owns it. It does not wait for a host: a damaged
// copy is hosted as a replica only after it has been rebuilt.
func (s *Client) endOwnership(ctx context.Context, name events.DirectoryName) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answer := make(chan error, 1)
	go func() {
		_, err := Call[api.Directory](ctx, s, api.MirrorDemote, name)
		answer <- err
	}()
	for {
		select {
		case err := <-answer:
			return err
		case <-time.After(RetryDelay):
		}
		if d, err := s.Resolve(ctx, name); err != nil || d.Role == events.Slave {
			return err
		}
	}
}

// checkKeptIsPrimary fails unless the site keep is primary of a directory, as far as this site can determine: otherwise
// there is nothing to follow. following is the primary that this site's copy follows. A copy that is not open loses
// nothing, so it may be rebuilt when no site is primary.
func checkKeptIsPrimary(name events.DirectoryName, role events.Role, keep, ok string, open bool, copies []api.PeerCopy) error {
	owns := func(c api.PeerCopy) bool { return c.Role == events.Master && !c.Other }
	i := slices.IndexFunc(copies, func(c api.PeerCopy) bool { return c.Site == keep })
	switch {
	case i >= 0 && copies[i].Other:
		return fault.New(fault.Busy, "site %s has another directory %s, which has nothing to do with the one here: `%s` follows it instead",
			keep, name, hints.Command("mirror", "resync", "--from", keep, name.String()))
	case ok == keep, i >= 0 && owns(copies[i]):
		return nil
	case i < 0 && role == events.Slave && !slices.ContainsFunc(copies, owns):
		return nil // keep may be further along a chain, beyond this site's peers
	case i < 0:
		return fault.New(fault.NotFound, "no site %q is known here to be primary of %s; one that only receives from this site can be followed once a token of it was imported here (`%s`)",
			keep, name, hints.Command("mirror", "peer", "import-token", name.Pool))
	case copies[i].Error != "":
		return fault.New(fault.NotReady, "whether site %s is primary of %s is not known: %s", keep, name, copies[i].Error)
	case role == events.Slave && !open && !slices.ContainsFunc(copies, owns):
		return nil
	}
	there := hints.Place{URL: copies[i].URL, Pool: copies[i].RemotePool}
	promote := there.Says("mirror", "promote", "--keep", keep, there.Calls(name))
	return fault.New(fault.Busy, "site %s is not primary of %s, so nobody could follow it: `%s` makes it primary", keep, name, promote)
}
