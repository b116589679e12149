package cli

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func newGuestList(c *cli) *cobra.Command {
	var flags guestFlags
	cmd := &cobra.Command{
		Use: "list", Short: "List the guests of a site", Args: takes(0, 0),
		Long: `Lists the guests of all hosts that report to this site, and their other domains.
HOST is the one host that may run a guest. WOULD LOSE is the age of its replica.
The last drill and backup are those at this site.

It also names the exposed guests: those to which a long outage would give I/O
errors, and before libvirt 9.2 a restart of the gateway. 'guest reload' ends that.`,
	}
	flags.register(cmd)
	exposed := cmd.Flags().Bool("exposed", false, "print only the names of this host's guests that a restart of the gateway would give I/O errors; needs no site")
	listAll := c.withClient(func(ctx context.Context, s *admin.Client, _ []string) error {
		all, err := guest.Site{Client: s, Timeout: c.timeout}.List(ctx)
		if err != nil {
			return err
		}
		if host, err := flags.open(ctx); err == nil {
			defer host.Conn.Close()
			if err := host.Annotate(ctx, all); err != nil {
				return err
			}
		} else if flags != (guestFlags{}) { // a machine without libvirt is an error only if a flag names a hypervisor
			return err
		}
		var lines []overview.GuestLine
		if !c.JSON() {
			lines = c.guestLines(ctx, s)
		}
		err = c.Show(term.List(all), func(t *term.Table) { guestRows(t, lines, all) })
		for _, g := range all {
			c.warnOfGuest(g.Name, g.Directory, g.Error, g.Unprotected)
			if g.Left != "" {
				c.Warn(guest.DepartureAdvice(g.Name, g.Directory, g.Left))
			}
		}
		return err
	})
	listExposed := c.action(func(ctx context.Context, _ []string) error { return c.listExposed(ctx, flags) })
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *exposed {
			return listExposed(cmd, args)
		}
		return listAll(cmd, args)
	}
	return cmd
}

// guestLines returns the table of guests that `status --all` has, or none if the site or the key does not allow that.
func (c *cli) guestLines(ctx context.Context, s *admin.Client) []overview.GuestLine {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	b, err := s.Connect()
	if err != nil {
		return nil
	}
	survey, _ := overview.FetchSurvey(ctx, b.Conn(), true) // the records still name the guests
	return survey.Guests()
}

// listExposed prints the names of the hypervisor's exposed guests, which would get I/O errors from a restart of the
// gateway.
func (c *cli) listExposed(ctx context.Context, flags guestFlags) error {
	host, err := flags.open(ctx)
	if err != nil {
		return err
	}
	defer host.Conn.Close()
	names, err := host.ExposedAtRestart(ctx)
	if err != nil {
		return err
	}
	return c.Show(term.List(names), func(t *term.Table) {
		for _, name := range names {
			t.Line(name)
		}
	})
}

// guestTable prints the table of guests, and below it the guests that keep no snapshots.
func guestTable(t *term.Table, all []overview.GuestLine) {
	row := func(cells []string) { t.Row(lists.Map(cells, func(cell string) any { return cell })...) }
	row(lists.Map(overview.GuestHeadings(), strings.ToUpper))
	var unscheduled []string
	for _, g := range all {
		row(g.Cells())
		if g.NoSnapshots {
			unscheduled = append(unscheduled, g.Directory)
		}
	}
	if len(unscheduled) > 0 {
		t.Gap()
		t.Message("no schedule keeps snapshots of " + overview.Some(unscheduled, remarkCommandsShown) + ". At its primary, this gives one a week:")
		t.Line("  " + hints.Command("schedule", "create", unscheduled[0], api.GuestWeek, "--cron", "@daily", "--keep-last", "7"))
	}
}

// withRecords adds to the table of guests what only their records and this machine's libvirt know.
func withRecords(lines []overview.GuestLine, all []guest.Summary) []overview.GuestLine {
	for _, g := range all {
		i := slices.IndexFunc(lines, func(l overview.GuestLine) bool { return l.Directory == g.Directory })
		if i < 0 {
			i = len(lines)
			lines = append(lines, overview.GuestLine{
				Domain: cmp.Or(g.Name, "-"), Directory: g.Directory, Host: g.Host, State: "-", Protected: cmp.Or(string(g.Phase), "unknown"),
				Loses: "-", Drill: "-", Backup: "-",
			})
		}
		line := &lines[i]
		if g.Host != "" && g.Host != line.Host { // after a migration by hand, the record is ahead of the site's status
			line.Host, line.State = g.Host, "unknown"
		} else if line.State == "unknown" && g.State != "" {
			line.State = strings.Replace(string(g.State), string(hypervisor.Stopped), "off", 1)
		}
		switch {
		case g.Phase != record.Protected:
			line.Protected = cmp.Or(string(g.Phase), "unknown")
		case g.Left == "" && len(g.Unprotected)+len(g.Skipped) > 0:
			line.Protected = "not " + disksOutside(g.Unprotected, g.Skipped)
		}
	}
	return lines
}

// guestRows prints the table of `guest list`. Below it, for each host, it names the exposed guests, and the command that ends
// their exposure.
func guestRows(t *term.Table, lines []overview.GuestLine, all []guest.Summary) {
	guestTable(t, withRecords(lines, all))
	exposed := map[string][]string{}
	for _, g := range all {
		if g.Exposed {
			exposed[g.Host] = append(exposed[g.Host], g.Name)
		}
	}
	for _, host := range slices.Sorted(maps.Keys(exposed)) {
		t.Gap()
		t.Message("exposed to I/O errors: " + strings.Join(exposed[host], ", "))
		t.Line(prose.Sprintf("at host %s, end that with: %s", host, hints.Reload(exposed[host]...).Text()))
	}
}
