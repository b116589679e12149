package cli

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/guest"
	"tidemark/internal/guest/move"
	"tidemark/internal/guest/record"
)

const diskMoveHelp = `A running guest is paused for a moment at the end of each disk. After a kill or a
reboot the guest has every write: run the same command again, and it goes on.

--timeout limits the wait for each answer of the site, not the whole command.`

const protectedIn = "is protected in"

func newGuestProtect(c *cli) *cobra.Command {
	var attach string
	var disks guest.Choice
	history := flagvalue.Retention{Duration: flagvalue.Duration(guest.HistoryDefault)}
	cmd := &cobra.Command{
		Use: "protect DOMAIN POOL/DIR", Short: "Move a libvirt domain's disks into a directory, while it runs", Args: takes(2, 2),
		Long: `Copies each disk of a running or stopped domain to an image, switches the domain
to it, and stores the definition, UEFI variables and TPM state in the directory.
It creates the directory, and the pool if the site has none. The old files stay.
Run it again to take in a disk that was added later, or to change --attach.

--skip leaves a scratch or media disk where it is. At another host the guest
starts without it. The skip lasts until you name the disk with --include.

With --attach device, a disk can grow while the guest runs, but the guest cannot
migrate live. With nbd it can migrate. From the guest's next start, a restart of
the gateway is only a pause, provided that tidemark-guest-watch.service runs.

` + diskMoveHelp,
	}
	cmd.Flags().StringVar(&attach, "attach", "", "how qemu reaches the images: nbd, or device for 'tidemark map' (default: as it does now, or nbd)")
	cmd.Flags().StringSliceVar(&disks.Skip, "skip", nil, "leave the disk with this `target`, such as vdb, unprotected on purpose (repeatable)")
	cmd.Flags().StringSliceVar(&disks.Include, "include", nil, "move in the disk with this `target`, although it was skipped or has replaced an image (repeatable)")
	cmd.Flags().Var(&history, "history", "the history to turn on if the directory keeps none; drills need one")
	return c.movingDisks(cmd, protectedIn, func(ctx context.Context, o move.Options, args []string) (move.Result, error) {
		name, err := admin.ParseDirectory(args[1])
		if err != nil {
			return move.Result{}, err
		}
		how := move.Protection{
			Directory: name, Attach: move.Attachment(strings.ToLower(attach)), History: time.Duration(history.Duration), Disks: disks,
		}
		if !slices.Contains([]move.Attachment{"", move.NBD, move.Device}, how.Attach) {
			return move.Result{}, fault.New(fault.Usage, "--attach %q: it is nbd or device", attach)
		}
		return move.Protect(ctx, o, how)
	})
}

func newGuestRelease(c *cli) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use: "release DOMAIN --to FOLDER", Short: "Move a guest's disks out to qcow2 files, while it runs", Args: takes(1, 1),
		Long: `Copies each image of a protected guest to a new file DOMAIN-TARGET.qcow2, and
switches the domain to it. It overwrites no file. The directory stays, marked as
released, so that no other host starts the guest from it.

` + diskMoveHelp,
	}
	cmd.Flags().StringVar(&to, "to", "", "an existing `folder` at the hypervisor")
	return c.movingDisks(cmd, "is released from", func(ctx context.Context, o move.Options, _ []string) (move.Result, error) {
		if to == "" || (!filepath.IsAbs(to) && !o.Host.Conn.Local()) {
			return move.Result{}, fault.New(fault.Usage, "guest release needs --to with a folder of the hypervisor, such as /var/lib/libvirt/images")
		}
		folder, err := filepath.Abs(to)
		if err != nil {
			return move.Result{}, err
		}
		return move.Release(ctx, o, folder)
	})
}

// movingDisks sets cmd up as `guest protect` or `guest release`, which copy a guest's disks into or out of a directory.
// It adds the flags that both share, and makes cmd run f with a progress bar and print the result. done is the phrase
// between the domain and its directory in the last line of output, such as "is released from".
func (c *cli) movingDisks(
	cmd *cobra.Command, done string, f func(context.Context, move.Options, []string) (move.Result, error),
) *cobra.Command {
	var o move.Options
	cmd.Flags().Var((*flagvalue.Rate)(&o.Bandwidth), "bandwidth", "bytes to copy per second, like 100MiB; 0: no bound")
	cmd.Flags().BoolVar(&o.IgnoreSize, "ignore-size", false, "begin although the disks seem too large; the copy still stops when space runs out")
	return c.atHypervisor(cmd, func(ctx context.Context, site guest.Site, host guest.Host, args []string) error {
		ctx, stop := untilHangUp(ctx) // the guest must not stay paused
		defer stop()
		bar := c.Progress()
		o.Site = site
		o.Host = host
		o.Domain = args[0]
		o.Progress = bar
		result, err := f(ctx, o, args)
		bar.End()
		c.Warn(result.Warnings...)
		if err != nil {
			return err
		}
		return c.Show(result, func(t *term.Table) { movedRows(t, result, done) })
	})
}

// movedRows prints the result of `guest protect` or `guest release`: where each disk of the guest is now, which disks
// were skipped, and a last line. done is the phrase between the domain and its directory in that line, such as "is
// released from".
func movedRows(t *term.Table, r move.Result, done string) {
	if len(r.Moved) > 0 {
		t.Row("DISK", "NOW", "BEFORE (KEPT)")
		for _, disk := range r.Moved {
			t.Row(disk.Target, disk.To, disk.From)
		}
		t.Gap()
	}
	for _, skip := range r.Skipped {
		t.Line(skip.String() + " is skipped: at another host, the guest starts without it.")
	}
	if r.Directory == "" {
		t.Line(r.Domain + " is not protected")
		return
	}
	if done == protectedIn {
		t.Line("After a long outage, a mirrored guest waits for the other sites before it starts. If the link to them")
		t.Line("needs this guest, add " + r.Directory + " to " + guest.ExemptSetting + " in " + guest.SettingsFile + ".")
		t.Gap()
	}
	t.Line(r.Domain + " " + done + " " + r.Directory)
}

// disksOutside returns a table cell that lists the disks of a guest that are not in its directory, or "-" if there are
// none. The disks that the user has left out on purpose, with --skip, are marked as skipped.
func disksOutside(unprotected []string, skipped []record.Skip) string {
	marked := lists.Map(skipped, func(s record.Skip) string { return s.Target + "(skipped)" })
	return cmp.Or(strings.Join(slices.Concat(unprotected, marked), ","), "-")
}
