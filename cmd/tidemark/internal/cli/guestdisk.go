package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/proto/hints"
)

func newGuestDisk(c *cli) *cobra.Command {
	add := &cobra.Command{
		Use: "add DOMAIN --size SIZE", Short: "Give a guest a new, protected disk", Args: takes(1, 1),
		Long: `Creates an empty image in the guest's directory, and attaches it on the bus of the
guest's first disk. A running guest gets it at once, if that bus allows it.
After an interruption, the same command finishes the same disk.`,
	}
	resize := &cobra.Command{
		Use: "resize DOMAIN TARGET --size SIZE", Short: "Grow a protected disk of a guest", Args: takes(2, 2),
		Long: `Grows the image of the disk TARGET, such as vda, to SIZE. It never shrinks one.
A running guest is saved and restored for that, as by 'guest reload', unless its
disks are mapped devices. Grow the partition and the file system in the guest.`,
	}
	o := guest.ReloadOptions{Announce: func(r guest.ReloadResult) { c.announceReload(r, false) }}
	return group("disk", "Add or grow the disks of a protected guest",
		c.changingDisk(add, func(ctx context.Context, site guest.Site, host guest.Host, args []string, size uint64) (guest.ChangedDisk, error) {
			return guest.AddDisk(ctx, site, host, args[0], size)
		}),
		c.changingDisk(resize, func(ctx context.Context, site guest.Site, host guest.Host, args []string, size uint64) (guest.ChangedDisk, error) {
			return guest.ResizeDisk(ctx, site, host, args[0], args[1], size, o)
		}),
	)
}

// changingDisk gives cmd the flag --size, and makes it call f and print the disk.
func (c *cli) changingDisk(
	cmd *cobra.Command, f func(_ context.Context, _ guest.Site, _ guest.Host, args []string, size uint64) (guest.ChangedDisk, error),
) *cobra.Command {
	var size flagvalue.Size
	cmd.Flags().Var(&size, "size", "the disk's size, like 100GiB")
	return c.atHypervisor(cmd, func(ctx context.Context, site guest.Site, host guest.Host, args []string) error {
		if size == 0 {
			return fault.New(fault.Usage, "give the disk's size, like --size 100GiB")
		}
		ctx, stop := untilHangUp(ctx) // the guest must not stay saved
		defer stop()
		disk, err := f(ctx, site, host, args, uint64(size))
		c.Warn(disk.Warnings...)
		if err != nil {
			return err
		}
		return c.Show(disk, func(t *term.Table) {
			seen := "now"
			if disk.AtNextStart {
				seen = "when it boots next"
			}
			t.Row("DOMAIN", "DISK", "IMAGE", "SIZE", "THE GUEST SEES IT")
			t.Row(disk.Domain, disk.Target, disk.Image, quantity.Size(disk.Size), seen)
		})
	})
}

func newGuestRollback(c *cli) *cobra.Command {
	var o guest.RollbackOptions
	cmd := &cobra.Command{
		Use: "rollback DOMAIN --to SNAPSHOT|MARK|TIME", Short: "Take all disks of a guest back, and start it again", Args: takes(1, 1),
		Long: `Checks the target, shuts the guest down, and takes its disks, UEFI variables and TPM
state back to a snapshot of its directory, or to a mark or a time of its history.
It starts the guest again if it ran. The state that it leaves is kept under a name
that --to takes. After an interruption, run the same command again.`,
	}
	cmd.Flags().StringVar(&o.Snapshot, "to", "", "the `target`: a snapshot's name, a mark, or a time like '20m ago'")
	cmd.Flags().BoolVar(&o.Stop.Destroy, "power-off", false, "cut the guest's power, and do not ask it to shut down")
	return c.atHypervisor(cmd, func(ctx context.Context, site guest.Site, host guest.Host, args []string) error {
		if of, name, whole := strings.Cut(o.Snapshot, "@"); whole { // as `snap list` shows it
			o.Of, o.Snapshot = strings.TrimSpace(of), name
		}
		if o.Snapshot = strings.TrimSpace(o.Snapshot); o.Snapshot == "" {
			return fault.New(fault.Usage, "give the target, like --to '20m ago': `snap list` and `mark list` show the names")
		}
		var moment flagvalue.PointInTime
		if err := moment.Set(o.Snapshot); err != nil {
			o.MomentErr = fault.New(fault.Usage, "--to %q is no snapshot of the guest, and no moment: %w", o.Snapshot, err)
		}
		o.Moment = moment.PointInTime

		ctx, stop := untilHangUp(ctx) // the operator's session may lead through the guest
		defer stop()
		result, err := guest.Rollback(ctx, site, host, args[0], o)
		c.Warn(result.Warnings...)
		if err != nil {
			return err
		}
		return c.Show(result, func(t *term.Table) {
			state := "is off"
			if result.Started {
				state = "runs"
			}
			target := o.Snapshot
			if result.Time != 0 {
				target += " (its last change before that was at " + result.Time.Time().UTC().Format(time.RFC3339) + ")"
			}
			t.Line(result.Domain + " is back at " + target + ", and " + state)
			t.Line(prose.Sprintf("to undo that: %s", hints.Here("guest", "rollback", result.Domain, "--to", result.Kept).Text()))
		})
	})
}
