package cli

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

func newGuestRetire(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "retire POOL/DIR", Short: "End the protection of a guest that is gone, or delete a guest", Args: takes(1, 1),
		Long: `Run it at the guest's host, after you have undefined the domain, or defined it
with other disks on purpose. Status, drills and plans then leave the guest out,
and the hook lets the domain start. It copies and deletes no image.

'guest start --force' brings a retired guest back. To keep a guest with its
data, use 'guest release' instead.

With --delete it shuts the guest down, undefines it, and deletes its directory with
all snapshots. It does the same at the other sites and their hosts, or prints the
command for a site of which it has no context. Backups stay, and so do the files
that the guest had before 'guest protect'. In a script, it does not ask.`,
	}
	force := cmd.Flags().Bool("force", false, "retire it although it belongs to another host, or its disks are open")
	deletes := cmd.Flags().Bool("delete", false, "also delete the guest's domains and disks, at all sites")
	return c.atHypervisor(cmd, func(ctx context.Context, site guest.Site, host guest.Host, args []string) error {
		name, err := admin.ParseDirectory(host.DirectoryOf(ctx, args[0]))
		switch {
		case err != nil:
			return err
		case *deletes:
			err = c.deleteGuest(ctx, site, host, name, *force)
		default:
			err = guest.Retire(ctx, site, host, name, *force)
		}
		if err != nil {
			return err
		}
		return c.Show(map[string]string{"retired": name.String()}, func(t *term.Table) { t.Row("retired:", name) })
	})
}

// deleteGuest does the part of `guest retire --delete` that is left: at the primary, at the other sites, or at a site whose replica
// has ended.
func (c *cli) deleteGuest(ctx context.Context, site guest.Site, host guest.Host, name events.DirectoryName, force bool) error {
	dir, err := api.DirectoryResolve.Call(ctx, site.Limit(site.Client), name)
	found := err == nil
	switch {
	case fault.CodeOf(err) == fault.NotFound:
		if err = checkGone(ctx, site, name); err == nil {
			found, err = host.Undefine(ctx, name)
		}
	case err != nil:
	case dir.Ended != nil:
		_, err = c.deleteReplica(ctx, site, &host, name)
		return err
	default:
		if err = guest.RetireDomain(ctx, site, host, name, force); err == nil {
			err = site.DeleteDirectory(ctx, name)
		}
	}
	if err != nil {
		return err
	}

	peers, err := api.PeerList.Call(ctx, site.Limit(site.Client), api.Pool{Pool: name.Pool})
	others := c.otherSites(ctx)
	for _, p := range peers {
		there := events.DirectoryName{Pool: cmp.Or(p.RemotePool, name.Pool), Path: name.Path}
		had, failure := c.deleteAtPeer(ctx, others, p, there)
		if found = found || had; failure != nil {
			c.Warnf("site %s may still have the guest (%v): at its host, run `%s`", p.Site, failure, hints.Command("guest", "retire", there.String(), "--delete"))
		}
	}
	if err == nil && !found {
		return fault.New(fault.NotFound, "there is no guest in %s", name)
	}
	return err
}

// checkGone fails unless a directory that this site lacks is known to be primary at no other site either.
func checkGone(ctx context.Context, site guest.Site, name events.DirectoryName) error {
	available, err := api.MirrorAvailable.Call(ctx, site.Limit(site.Client), api.PoolFilter{Pool: name.Pool})
	for _, d := range available.Directories {
		if d.Directory == "" || (d.Directory == name.String() && d.Site != "") {
			return fault.New(fault.NotPrimary, "this site has no directory %s, and site %s may: run the command at its host", name, d.Site)
		}
	}
	return err
}

// deleteAtPeer deletes a guest's replica at a peer, and its definition at that site's host. It reports whether there was either.
func (c *cli) deleteAtPeer(ctx context.Context, others otherSites, p api.Peer, name events.DirectoryName) (bool, error) {
	clients := others.clientsOfPeer(p)
	for _, client := range clients {
		defer client.Close()
	}
	if len(clients) == 0 {
		return false, errors.New("there is no context for it")
	}
	var host *guest.Host
	if uri := others.hypervisors()[p.Peer]; uri != "" {
		conn, err := hypervisor.Connect(ctx, uri)
		if err != nil {
			return false, err
		}
		defer conn.Close()
		host = &guest.Host{Conn: conn}
	}
	return c.deleteReplica(ctx, guest.Site{Client: clients[0], Timeout: c.timeout}, host, name)
}

// deleteReplica waits until a replica has ended, and deletes it. It then undefines its guest at host, unless that is nil.
// It reports whether there was either.
func (c *cli) deleteReplica(ctx context.Context, site guest.Site, host *guest.Host, name events.DirectoryName) (had bool, _ error) {
	policy := site.Limit(site.Client)
	for began := time.Now(); ; {
		dir, err := api.DirectoryResolve.Call(ctx, policy, name)
		had = had || err == nil
		if err == nil && (dir.Ended != nil || time.Since(began) > c.timeout) {
			err = api.MirrorRemove.Do(ctx, policy, api.Removal{DirectoryName: name, Ended: true, Force: true})
		} else if err == nil && wait.Sleep(ctx, admin.RetryDelay) {
			continue
		}
		if err = cmp.Or(fault.Ignore(fault.NotFound, err), ctx.Err()); err != nil || host == nil {
			return had, err
		}
		defined, err := host.Undefine(ctx, name)
		return had || defined, err
	}
}

func newGuestExclude(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "exclude DOMAIN", Short: "Say that a domain is unprotected on purpose", Args: takes(1, 1),
		Long: `Status and the dashboard name each unprotected domain of a host that runs protected
guests. This command ends that for one domain. It notes the choice in the domain's
metadata, and needs no site.`,
	}
	var flags guestFlags
	flags.registerConnect(cmd)
	undo := cmd.Flags().Bool("undo", false, "have the domain named again")
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		host, err := flags.open(ctx)
		if err != nil {
			return err
		}
		defer host.Conn.Close()
		if err := host.Exclude(ctx, args[0], !*undo); err != nil {
			return err
		}
		if *undo {
			return c.ShowDone("included", args[0])
		}
		return c.ShowDone("excluded", args[0])
	})
	return cmd
}
