package cli

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
)

func newGuestReload(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "reload [DOMAIN…]", Short: "Save and restore exposed guests, so that a restart only pauses them",
		Long: `A guest that was protected while it ran is exposed: a restart of the gateway
gives it I/O errors. This saves its memory, gives its disks Tidemark's error
policy, and restores it. The guest stands still meanwhile, but does not reboot.
Then its agent, if it has one, sets its clock.

It takes one guest at a time, and goes on after one that it refuses: a paused
guest, one with a loss, or one that cannot be saved or restored. If it is
interrupted or a restore fails, run the same command again.`,
	}
	all := cmd.Flags().Bool("all", false, "take all exposed guests of the host, and finish interrupted reloads")
	dryRun := cmd.Flags().Bool("dry-run", false, "only check each guest, and say how much space and time it would take")
	cmd.Args = func(_ *cobra.Command, names []string) error {
		if *all == (len(names) > 0) { // both, or neither
			return errors.New("give either the names of domains or --all")
		}
		return nil
	}
	return c.atHypervisor(cmd, func(ctx context.Context, site guest.Site, host guest.Host, names []string) (err error) {
		// The operator's session may lead through the guest. If the session ends, the guest must still be restored.
		ctx, stop := untilHangUp(ctx)
		defer stop()
		if *all {
			if names, err = host.ToReload(ctx); err != nil {
				return err
			}
		}
		o := guest.ReloadOptions{DryRun: *dryRun, Announce: func(r guest.ReloadResult) { c.announceReload(r, *dryRun) }}
		reload := func(name string) (guest.ReloadResult, error) { return guest.Reload(ctx, site, host, name, o) }
		return c.reloadEach(ctx, names, reload)
	})
}

// announceReload tells the user what `guest reload` is about to do with one guest. A reload saves the guest's memory
// and restores it, so the guest stands still meanwhile. A dry run prints only the warning about a new generation ID.
func (c *cli) announceReload(r guest.ReloadResult, dryRun bool) {
	if r.NewGeneration {
		c.Warn("a reload gives " + r.Domain + " a new generation ID, as every restore of saved memory does")
	}
	switch {
	case dryRun:
	case r.Interrupted:
		c.Infof("restoring %s, whose reload was interrupted", r.Domain)
	default:
		c.Infof("saving and restoring %s: with %s of memory, it may stand still for about %s",
			r.Domain, quantity.Size(r.MemoryBytes), quantity.Seconds(r.EstimateSeconds))
	}
}

// reloadEach calls reload, which saves and restores a guest, for each named guest in turn, and prints the results. It
// goes on after a failure, and in the end returns an error with the code of the first failure.
func (c *cli) reloadEach(ctx context.Context, names []string, reload func(name string) (guest.ReloadResult, error)) error {
	var results []guest.ReloadResult
	var failures []error
	for _, name := range names {
		if ctx.Err() != nil {
			break
		}
		r, err := reload(name)
		results = append(results, r)
		c.Warn(r.Warnings...)
		if err == nil {
			continue
		}
		failures = append(failures, err)
		if len(names) > 1 {
			c.Warn(prose.Of(err))
		}
	}

	err := c.Show(term.List(results), func(t *term.Table) { reloadRows(t, results) })
	switch {
	case len(results) < len(names):
		return context.Cause(ctx)
	case len(failures) == 0:
		return err
	case len(names) == 1:
		return failures[0]
	}
	return fault.New(fault.CodeOf(failures[0]), "%d of %d guests cannot be reloaded", len(failures), len(names))
}

// reloadRows prints the table of `guest reload`, which saves and restores exposed guests. A guest is exposed if a
// restart of the gateway would give it I/O errors.
func reloadRows(t *term.Table, results []guest.ReloadResult) {
	if len(results) == 0 {
		t.Line("no guest of this host is exposed")
		return
	}
	t.Row("DOMAIN", "DIRECTORY", "MEMORY", "PAUSE", "RESULT")
	for _, r := range results {
		directory := "-"
		memory := "-"
		pause := "-"
		if r.Directory != "" {
			directory = r.Directory
		}
		if r.MemoryBytes > 0 {
			memory = quantity.Size(r.MemoryBytes)
		}
		if r.PausedSeconds > 0 {
			pause = quantity.Seconds(r.PausedSeconds)
		} else if r.Outcome == guest.WouldReload && !r.Interrupted {
			pause = "about " + quantity.Seconds(r.EstimateSeconds)
		}
		t.Row(r.Domain, directory, memory, pause, strings.ReplaceAll(string(r.Outcome), "_", " "))
	}
}
