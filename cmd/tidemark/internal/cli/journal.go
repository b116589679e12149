package cli

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/transfer/journalio"
)

func newJournal(c *cli) *cobra.Command {
	return group("journal", "Inspect and manage the journals of directories",
		&cobra.Command{
			Use: "info POOL/DIR", Short: "Show a journal's stream and settings", Args: takes(1, 1),
			RunE: c.requestDirectory(c.journalInfo),
		},
		&cobra.Command{
			Use: "status POOL/DIR", Short: "Show the positions of a journal and its clients", Args: takes(1, 1),
			Long: `Shows how far a journal reaches, and how far each copy that follows it has committed.
The journal commands call such a copy a client; gateways are not meant. A client is in
one of these states:

  connected     the journal retains the entries that it lacks
  unheard       the same, but it is a replica that is down, cut off or paused
  disconnected  the journal no longer waits for it: it needs a resync

SEEN is when the client last reported its position.`,
			RunE: c.requestDirectory(c.journalStatus),
		},
		&cobra.Command{
			Use: "tags POOL/DIR", Short: "List a journal's primaries over time", Args: takes(1, 1),
			RunE: c.requestDirectory(c.journalTags),
		},
		newJournalInspect(c), newJournalExport(c), newJournalImport(c), newJournalReset(c),
		newJournalKept(c), newJournalDiscard(c), newJournalDisconnect(c), newJournalSet(c),
	)
}

// journalInfo carries out `journal info`: it prints the stream and the settings of a directory's journal.
func (c *cli) journalInfo(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
	j, err := api.JournalInfo.Call(ctx, s.HostOf(name), api.Nothing{})
	if err != nil {
		return err
	}
	return c.Show(j, func(t *term.Table) {
		t.Row("journal of:", j.Name)
		t.Row("directory:", j.Directory)
		t.Row("history:", j.History)
		t.Row("stream:", j.Stream)
		t.Row("subject:", j.Subject)
		t.Row("durability:", j.Durability)
		if j.InFlight == 0 {
			return // a replica's journal has no write settings
		}
		if f := j.FrontLog; f != nil {
			t.Row("front log:", describeFrontLog(f))
		}
		t.Row("limit:", quantity.Size(j.BytesLimit))
		flushEntries := limitText(j.FlushEntries > 0, fmt.Sprint(j.FlushEntries, " entries"))
		flushAge := time.Duration(j.FlushSeconds * float64(time.Second))
		t.Row("flushed at:", quantity.Size(j.FlushBytes), "or", flushEntries, "or after", flushAge)
		t.Row("at once until a flush:", j.Writethrough)
		t.Row("appends in flight:", j.InFlight)
		t.Row("data in one entry:", quantity.Size(j.PayloadBytes))
		lagBytes := limitText(j.LagBytes > 0, quantity.Size(j.LagBytes))
		lagAge := limitText(j.LagSeconds > 0, quantity.Seconds(j.LagSeconds))
		t.Row("disconnects at:", lagBytes, "or", lagAge)
		describeJournalSettings(t, j)
	})
}

// limitText formats a limit that may be off.
func limitText(on bool, value any) any {
	if on {
		return value
	}
	return "no limit"
}

// journalStatus carries out `journal status`: it prints how far a directory's journal reaches, and how far each
// follower has committed. The output calls the followers clients.
func (c *cli) journalStatus(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
	j, err := c.journalSession(s).Status(ctx, name)
	if err != nil {
		return err
	}
	j.Followers = term.List(j.Followers)
	for i, follower := range j.Followers {
		j.Followers[i].State = api.ShownState(follower.State, follower.SilentFor)
	}
	return c.Show(j, func(t *term.Table) {
		t.Row("state:", j.State, j.Error)
		t.Row("minimum:", j.Minimum)
		t.Row("last entry:", events.At(j.Tag, j.Entry))
		t.Row("entries ever:", j.Entries)
		t.Row("takes:", quantity.Size(j.Bytes))
		t.Gap()
		t.Row("CLIENT", "STATE", "COMMITTED", "ENTRIES BEHIND", "BYTES BEHIND", "SEEN")
		for _, follower := range j.Followers {
			t.Row(follower.ID, followerStateText(follower), events.At(follower.Commit.Tag, follower.Commit.Entry), follower.Entries,
				quantity.Size(follower.Bytes), follower.Seen.Time().Format(time.RFC3339))
		}
	})
}

func (c *cli) journalTags(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
	tags, err := c.journalSession(s).Tags(ctx, name)
	if err != nil {
		return err
	}
	return c.Show(term.List(tags), func(t *term.Table) {
		names := s.SiteNames(ctx, name.Pool)
		t.Row("TAG", "REASON", "SITE", "NODE", "CONTINUES", "SINCE")
		for _, tag := range tags {
			site := cmp.Or(names[tag.Site], tag.Site)
			continues := events.At(tag.Predecessor.Tag, tag.Predecessor.Entry)
			t.Row(tag.Tag, tag.Reason, site, tag.Node, continues, tag.At.Time().Format(time.RFC3339))
		}
	})
}

func newJournalDisconnect(c *cli) *cobra.Command {
	var id string
	cmd := &cobra.Command{
		Use: "disconnect POOL/DIR --client ID", Short: "Stop retaining journal entries for a client", Args: takes(1, 1),
		Long: `Stops retaining entries for a client, that is, a copy that follows the journal, so
that the journal can be trimmed. The client needs a resync when it returns.
'tidemark journal status' lists the clients' IDs.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			if id == "" {
				return fault.New(fault.Usage, "say which client: --client ID, as `tidemark journal status` shows it")
			}
			if err := api.JournalDisconnect.Do(ctx, s.HostOf(name), api.JournalFollowerRequest{Follower: id}); err != nil {
				return err
			}
			return c.ShowDone("disconnected", id)
		}),
	}
	cmd.Flags().StringVar(&id, "client", "", "`ID` of the client: SITE.NODE")
	return cmd
}

// describeFrontLog describes a journal's front log, the file in which a node records recent writes: its mode and, if it
// has been written to, how many flushes and messages it has answered.
func describeFrontLog(f *api.FrontLog) string {
	if f.Frames == 0 {
		return f.Mode
	}
	return fmt.Sprintf("%s (has answered %s, and %s early)",
		f.Mode, quantity.Count(f.Flushes, "flush", "flushes"), quantity.Count(f.Early, "message", "messages"))
}

// journalSession returns the session that does the work of the `journal` commands. Details, such as verbose entries, go
// to standard output. With -o json they go to standard error, because standard output must be one JSON document.
func (c *cli) journalSession(s *admin.Client) *journalio.Session {
	details := c.Out
	if c.JSON() { // the output is one JSON document
		details = c.Messages
	}
	return journalio.NewSession(&c.Console, c.Out, details, s, c.timeout)
}

// journalSetting is the flag for a setting of one journal. The word "default" sets the zero value, which resets the
// setting.
type journalSetting[T any] struct {
	to    **T // nil unless the flag is given
	parse func(string) (T, error)
	kind  string
	text  string
}

// Set implements pflag.Value.
func (s *journalSetting[T]) Set(text string) (err error) {
	v := new(T)
	if text != "default" {
		if *v, err = s.parse(text); err != nil {
			return err
		}
	}
	*s.to = v
	s.text = text
	return nil
}

// String implements pflag.Value.
func (s *journalSetting[T]) String() string { return s.text }

// Type implements pflag.Value.
func (s *journalSetting[T]) Type() string { return s.kind }

func newJournalSet(c *cli) *cobra.Command {
	var r api.JournalSetRequest
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Show or change the settings of one journal", Args: takes(1, 1),
		Long: `Changes the settings of one directory's journal while it is in use. Only the
given flags change; without flags the command shows the settings. The value
"default" returns a setting to the node's --journal-… flag.

The settings apply at all nodes of this site while the directory is primary
here. A limit below the journal's size drops nothing: writers wait until it is
trimmed. A replica that exceeds the allowed lag is disconnected, by default at
three quarters of the limit.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			r.DirectoryName = name
			return c.journalSet(ctx, s, r)
		}),
	}
	f := cmd.Flags()
	f.Var(&journalSetting[int64]{to: &r.LimitBytes, parse: parseBytes, kind: "size"}, "limit",
		"how much the journal may hold, at least 64MiB")
	f.Var(&journalSetting[int64]{to: &r.LagBytes, parse: orNever(parseBytes), kind: "size"}, "lag-bytes",
		"lag at which a replica is disconnected, or never")
	f.Var(&journalSetting[time.Duration]{to: &r.LagAge, parse: orNever(parsePositiveDuration), kind: "duration"}, "lag-age",
		"how long a lagging replica may make no progress before it is disconnected, or never")
	f.Var(&journalSetting[[]string]{to: &r.NeverDisconnect, parse: parseSiteNames, kind: "site,…"}, "never-disconnect",
		"sites that are never disconnected; writers wait when the journal is full")
	f.Var(&journalSetting[int64]{to: &r.FlushBytes, parse: parseBytes, kind: "size"}, "flush-bytes",
		"size at which a batch of entries is sent, up to 512KiB")
	f.Var(&journalSetting[int64]{to: &r.FlushEntries, parse: parseEntriesOrNone, kind: "int"}, "flush-entries",
		"number of entries at which a waiting batch is sent; 0: no limit")
	f.Var(&journalSetting[time.Duration]{to: &r.FlushAge, parse: parseDurationOrNone, kind: "duration"}, "flush-age",
		"how long a batch waits for more entries, up to 1m; 0: not at all")
	f.Var(&journalSetting[int]{to: &r.WritethroughUntilFlush, parse: parseSwitch, kind: "bool"}, "writethrough-until-flush",
		"ignore --flush-age until a guest has sent its first flush: true or false")
	return cmd
}

// journalSet changes the settings of one directory's journal, and prints them. If the directory is primary here, it
// first waits until the primary has applied them, and only prints a note if that wait fails. It returns an error if the
// primary has no space for a new size limit.
func (c *cli) journalSet(ctx context.Context, s *admin.Client, r api.JournalSetRequest) error {
	if err := r.Check(); err != nil {
		return err
	}
	set, err := api.JournalSet.Call(ctx, s, r)
	if err != nil {
		return err
	}

	// Wait until the primary has applied the settings.
	if set.Role == events.Master && set.At != 0 { // At is zero if no setting has ever been stored
		var j api.Journal
		err := s.Retry().Do(ctx, func(ctx context.Context) (err error) {
			j, err = api.JournalInfo.Call(ctx, s.HostOnce(api.Directory{ID: set.Directory, Name: r.String()}), api.Nothing{})
			if err != nil {
				return err
			}
			received := j.Set != nil && j.Set.At >= set.At
			if !received || j.Settling {
				return fault.New(fault.NotReady, "its primary has not applied it yet")
			}
			return nil
		})
		switch {
		case err != nil:
			c.Infof("the settings are kept, and not known to be in force yet: %v", err)
		case j.LimitRefused != "":
			return fault.New(fault.NoSpace, "the journal of %s keeps its limit of %s, because there is no space for the new one: %s",
				r.DirectoryName, quantity.Size(j.BytesLimit), j.LimitRefused)
		}
	}

	return c.Show(set, func(t *term.Table) {
		t.Row("SETTING", "VALUE")
		for _, one := range journalSettings(set) {
			t.Row(one.flag, cmp.Or(one.value, "default"))
		}
		if set.Role != events.Master {
			t.Gap()
			t.Row("in force:", "when the directory is primary here")
		}
	})
}

// journalSettings formats the settings of one journal as their flags accept them. An unset setting has an empty value.
func journalSettings(s api.JournalSettings) []struct{ flag, value string } {
	size := func(v *int64) string {
		return optionalText(v, "never", func(n int64) string { return quantity.Size(uint64(n)) })
	}
	age := func(v *float64, none string) string { return optionalText(v, none, quantity.Seconds) }
	return []struct{ flag, value string }{
		{"limit", size(s.LimitBytes)},
		{"lag-bytes", size(s.LagBytes)},
		{"lag-age", age(s.LagSeconds, "never")},
		{"never-disconnect", strings.Join(s.NeverDisconnect, ",")},
		{"flush-bytes", size(s.FlushBytes)},
		{"flush-entries", optionalText(s.FlushEntries, "0", func(n int64) string { return strconv.FormatInt(n, 10) })},
		{"flush-age", optionalText(s.FlushSeconds, "0s", func(n float64) string { return time.Duration(n * float64(time.Second)).String() })},
		{"writethrough-until-flush", optionalText(s.Writethrough, "false", strconv.FormatBool)},
	}
}

// optionalText formats a setting that may be unset. It returns "" if v is nil, the text in the parameter none if *v is
// zero, and otherwise show(*v).
func optionalText[T comparable](v *T, none string, show func(T) string) string {
	var zero T
	switch {
	case v == nil:
		return ""
	case *v == zero:
		return none
	}
	return show(*v)
}

// describeJournalSettings adds rows to the output of `journal info` that name the settings that were made for this
// journal alone, and that override the node's defaults.
func describeJournalSettings(t *term.Table, j api.Journal) {
	if j.Set == nil {
		return
	}
	var own []string
	for _, one := range journalSettings(*j.Set) {
		if one.value != "" {
			own = append(own, one.flag)
		}
	}
	t.Row("never disconnected:", strings.Join(j.Set.NeverDisconnect, ", "))
	t.Row("set for it alone:", strings.Join(own, ", "))
	if j.LimitRefused != "" {
		t.Row("limit refused:", j.LimitRefused)
	}
}

// followerStateText formats a follower's state, and whether it is exempt from disconnection.
func followerStateText(follower api.JournalFollower) string {
	text := overview.FollowerStateText(follower.State, follower.SilentFor)
	if follower.NeverDisconnect {
		text += ", never disconnected"
	}
	return text
}

// The following functions parse settings. Zero resets a setting, so they return -1 for "none", "never" and "false": see
// [api.JournalSetRequest].

func parseBytes(text string) (int64, error) {
	n, err := quantity.ParseSize(text)
	return int64(min(n, math.MaxInt64)), err
}

// parsePositiveDuration parses a duration for a flag of `journal set`, and refuses a duration that is not positive.
// [parseDurationOrNone] returns -1 for a duration of zero, so the check for a negative result catches zero.
func parsePositiveDuration(text string) (time.Duration, error) {
	d, err := parseDurationOrNone(text)
	if err == nil && d < 0 {
		err = fmt.Errorf("duration %q: it must be more than zero", text)
	}
	return d, err
}

// parseDurationOrNone parses a duration for a flag of `journal set`. It returns -1 for a duration of zero, because a
// zero in the request would reset the setting to its default.
func parseDurationOrNone(text string) (time.Duration, error) {
	d, err := quantity.ParseDuration(text)
	switch {
	case err == nil && d < 0:
		return 0, fmt.Errorf("duration %q: it must not be negative", text)
	case d == 0:
		return -1, err
	}
	return d, err
}

// parseEntriesOrNone parses the number of entries for `journal set --flush-entries`. It returns -1 for "0", which means
// no limit, because a zero in the request would reset the setting to its default.
func parseEntriesOrNone(text string) (int64, error) {
	n, err := strconv.ParseUint(text, 10, 31)
	switch {
	case err != nil:
		return 0, fmt.Errorf("%q is no number of entries", text)
	case n == 0:
		return -1, nil
	}
	return int64(n), nil
}

// parseSwitch parses a boolean for a flag of `journal set`. It returns 1 for true and -1 for false, because a zero in
// the request would reset the setting to its default.
func parseSwitch(text string) (int, error) {
	on, err := parseBool(text)
	switch {
	case err != nil:
		return 0, err
	case on:
		return 1, nil
	}
	return -1, nil
}

func parseSiteNames(text string) ([]string, error) {
	names := strings.Split(text, ",")
	for _, name := range names {
		if err := events.CheckName(name); err != nil {
			return nil, fmt.Errorf("site: %w", err)
		}
	}
	return names, nil
}

// orNever extends a parser to return -1 for the word "never".
func orNever[T ~int64](parse func(string) (T, error)) func(string) (T, error) {
	return func(text string) (T, error) {
		if text == flagvalue.Never {
			return -1, nil
		}
		return parse(text)
	}
}

func newJournalReset(c *cli) *cobra.Command {
	var keep string
	var discard, local bool
	cmd := &cobra.Command{
		Use: "reset POOL/DIR", Short: "Start a new journal without clients", Args: takes(1, 1),
		Long: `Starts a new journal for a directory, which no copy follows yet. Images and snapshots
stay as they are; every replica needs a resync. A reset also reopens a directory whose
journal is damaged: the images keep all that is still readable. The command prints
what is lost. The old journal is kept:
'tidemark journal kept' lists it, and 'tidemark journal discard' deletes it.

--local resets only the journal of the directory's local images, and does not keep it.
Those images keep what is readable, which is nothing if their node is gone. The
command refuses --local if the local images can still be opened. Other images and
replicas are not affected.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, err := admin.ParseDirectory(args[0])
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

			// Say what the reset gives up, and then reset.
			lost, err := api.JournalLoss.Call(ctx, c.withProgress(name, "reading the journal of "+name.String()), api.Nothing{})
			if err != nil {
				return err
			}
			c.InfoAbout(name, "%s", resetLossText(lost))

			host := c.withProgress(name, "keeping the journal of "+name.String())
			reply, err := api.JournalReset.Call(ctx, host, api.JournalResetRequest{Discard: discard})
			if err != nil {
				return err
			}
			switch {
			case reply.Kept != "":
				c.InfoAbout(name, "the old journal is kept as %s (%s): `%s` deletes it",
					reply.Kept, quantity.Size(reply.Bytes), hints.Command("journal", "discard", name.String(), reply.Kept))
			case reply.NotKept != "":
				c.InfoAbout(name, "the old journal is not kept: %s", reply.NotKept)
			}
			return c.ShowDone("reset", name.String())
		}),
	}
	cmd.Flags().StringVar(&keep, "keep", "", "the `site` whose images are kept; any other site refuses the command")
	cmd.Flags().BoolVar(&discard, "discard", false, "delete the old journal instead of keeping it")
	cmd.Flags().BoolVar(&local, "local", false, "reset only the journal of local images that cannot be opened")
	return cmd
}

// resetLocal carries out `journal reset --local`, which resets the separate journal of a directory's local images.
//
// A node may be waiting for the content of the local images before it opens the directory. No host could then reset the
// journal. In that case resetLocal tells the node to stop waiting, and to open the directory without that content.
func (c *cli) resetLocal(ctx context.Context, name events.DirectoryName) error {
	s := c.client()
	defer s.Close()
	reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(reqCtx, name)
	if err != nil {
		return err
	}

	hosted := d.Role == events.Master && d.State == overview.Mapped
	endedWait := !hosted && s.AbandonLocal(reqCtx, d.ID)
	outcome := "a node that lacks the content of the local images opens it without, at the next try"
	if !endedWait {
		outcome, err = api.JournalResetLocal.Call(ctx, api.Watch(s.Host(d), c.timeout, nil), api.Nothing{})
		if err != nil {
			return err
		}
	}
	c.InfoAbout(name, "%s", outcome)
	return c.ShowDone("reset", name.String())
}

// resetLossText describes what `journal reset` gives up: the writes that are lost, the entries that leave the journal,
// and the followers that will need a resync.
func resetLossText(l api.JournalLost) string {
	var parts []string
	if l.Lost {
		parts = append(parts, fmt.Sprintf("gives up what was written after %v, up to %v at least: the images continue like disks that lost power there", l.After, l.Until))
	}
	if l.Messages > 0 {
		parts = append(parts, fmt.Sprintf("takes %s of entries, logged since %s, out of the journal",
			quantity.Size(l.Bytes), l.Since.Time().Format(time.RFC3339)))
	}
	if len(l.Followers) > 0 {
		parts = append(parts, "needing a resync: "+strings.Join(l.Followers, ", "))
	}
	if len(parts) == 0 {
		return "gives nothing up"
	}
	return strings.Join(parts, "; ")
}

func newJournalInspect(c *cli) *cobra.Command {
	var verbose bool
	cmd := &cobra.Command{
		Use: "inspect POOL/DIR", Short: "Check a journal for damage", Args: takes(1, 1),
		Long: `Checks that each message of a directory's journal is intact, that positions and
checksums form a chain, and that no part of a large write lacks its earlier
parts. Errors go to stderr, and the exit code is then 1.`,
		RunE: c.withClient(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, _ []string) error {
			return c.journalSession(s).Inspect(ctx, name, verbose)
		})),
	}
	cmd.Flags().BoolVar(&verbose, "verbose", false, "print every entry as a line of JSON, on stderr with -o json")
	return cmd
}

func newJournalExport(c *cli) *cobra.Command {
	var o journalio.ExportOptions
	cmd := &cobra.Command{
		Use: "export POOL/DIR FILE|-", Short: "Write a journal to a file", Args: takes(2, 2),
		Long: `Writes all entries of a directory's journal to a new file (mode 0600) or to
standard output. Lines that begin with # are comments. Every other line is the
length of a JSON document, a space and the document. Data is in base64. Images
and snapshots have the names that they had at the time of each entry.

--no-error skips unreadable messages, reports them and exits with 1. --kept
exports a former journal that 'tidemark journal kept' lists, without the
messages that were unreadable at the reset.`,
		RunE: c.withClient(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, args []string) error {
			return c.journalSession(s).Export(ctx, name, args[1], o)
		})),
	}
	cmd.Flags().BoolVar(&o.Verbose, "verbose", false, "print every entry on stderr")
	cmd.Flags().BoolVar(&o.SkipUnreadable, "no-error", false, "skip unreadable messages")
	cmd.Flags().StringVar(&o.Kept, "kept", "", "`name` of a former journal, which a reset has kept")
	return cmd
}

func newJournalImport(c *cli) *cobra.Command {
	var o journalio.ImportOptions
	cmd := &cobra.Command{
		Use: "import POOL/DIR FILE|-", Short: "Replay an exported journal", Args: takes(2, 2),
		Long: `Replays the entries of an export in a directory, in order and at new positions. If the
images have the content that they had before the export's first entry, they end with
the content that they had after its last. Images and snapshots are matched by name.
Failed operations and incomplete writes are left out. An operation that is unfinished
at the end of the export runs last. Jobs and restore points are left out, but a
commit removes its snapshots and a flatten detaches its clone. An active commit and a
restore cannot be replayed: they are bad lines.

The import stops at the first bad line and keeps what it has imported.
--no-error skips bad lines; the exit code is still 1.`,
		RunE: c.withClient(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, args []string) error {
			in := c.In
			if args[1] != "-" {
				f, err := os.Open(args[1])
				if err != nil {
					return fault.New(fault.Usage, "%w", err)
				}
				defer func() { _ = f.Close() }() // read-only
				in = f
			}
			return c.journalSession(s).Import(ctx, name, in, o)
		})),
	}
	cmd.Flags().BoolVar(&o.Verbose, "verbose", false, "print every line on stderr")
	cmd.Flags().BoolVar(&o.SkipBad, "no-error", false, "skip bad lines and go on")
	return cmd
}

func newJournalKept(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "kept POOL/DIR", Short: "List the former journals of a directory, which resets have kept", Args: takes(1, 1),
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			all, bytes, err := c.journalSession(s).ListKept(ctx, name)
			if err != nil {
				return err
			}
			return c.Show(all, func(t *term.Table) {
				t.Row("NAME", "FROM", "TO", "MESSAGES")
				for _, k := range all {
					t.Row(k.Name, k.First, k.Last, k.Messages)
				}
				if len(all) > 0 {
					t.Gap()
					t.Row("together:", quantity.Size(bytes))
				}
			})
		}),
	}
}

func newJournalDiscard(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "discard POOL/DIR NAME", Short: "Delete a former journal that a reset has kept", Args: takes(2, 2),
		RunE: c.request(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, args []string) error {
			d, err := s.Resolve(ctx, name)
			if err != nil {
				return err
			}
			request := api.JournalDiscardRequest{DirectoryName: name, Directory: d.ID, Kept: args[1]}
			if err := api.JournalDiscard.Do(ctx, s, request); err != nil {
				return err
			}
			return c.ShowDone("discarded", args[1])
		})),
	}
}
