package main

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// journalSetting is a flag for a setting of one journal: a value, or default.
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
	*s.to, s.text = v, text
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
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			r.DirectoryName = name
			return c.journalSet(ctx, s, r)
		}),
	}
	f := cmd.Flags()
	f.Var(&journalSetting[int64]{to: &r.LimitBytes, parse: parseBytes, kind: "size"}, "limit", "how much the journal may hold, at least 64MiB")
	f.Var(&journalSetting[int64]{to: &r.LagBytes, parse: orNever(parseBytes), kind: "size"}, "lag-bytes", "lag at which a replica is disconnected, or never")
	f.Var(&journalSetting[time.Duration]{to: &r.LagAge, parse: orNever(parsePositiveDuration), kind: "duration"}, "lag-age", "time without a commit after which a replica is disconnected, or never")
	f.Var(&journalSetting[[]string]{to: &r.NeverDisconnect, parse: parseSiteNames, kind: "site,…"}, "never-disconnect",
		"sites that are never disconnected; writers wait when the journal is full")
	f.Var(&journalSetting[int64]{to: &r.FlushBytes, parse: parseBytes, kind: "size"}, "flush-bytes", "size at which a batch of entries is sent, up to 512KiB")
	f.Var(&journalSetting[int64]{to: &r.FlushEntries, parse: parseEntriesOrNone, kind: "int"}, "flush-entries", "number of entries at which a waiting batch is sent; 0: no limit")
	f.Var(&journalSetting[time.Duration]{to: &r.FlushAge, parse: parseDurationOrNone, kind: "duration"}, "flush-age", "how long a batch waits for more entries, up to 1m; 0: not at all")
	f.Var(&journalSetting[int]{to: &r.WritethroughUntilFlush, parse: parseSwitch, kind: "bool"}, "writethrough-until-flush",
		"send batches without waiting until a client's first flush: true or false")
	return cmd
}

// journalSet changes the settings, and prints them once they are in force.
func (c *cli) journalSet(ctx context.Context, s *Client, r api.JournalSetRequest) error {
	if err := r.Check(); err != nil {
		return err
	}
	set, err := Call[api.JournalSettings](ctx, s, api.JournalSet, r)
	if err != nil {
		return err
	}
	if set.Role == events.Master && set.At != 0 {
		j, err := Retry(ctx, s, func() (api.Journal, error) {
			j, err := CallHost[api.Journal](ctx, s, api.Directory{ID: set.Directory, Name: r.String()}, api.JournalInfo, api.Nothing{})
			if err == nil && (j.Set == nil || j.Set.At < set.At || j.Settling) {
				err = fault.New(fault.NotReady, "its primary has not heard of it yet")
			}
			return j, err
		})
		switch {
		case err != nil:
			c.Infof("the settings are kept, and not known to be in force yet: %v", err)
		case j.LimitRefused != "":
			return fault.New(fault.NoSpace, "the journal of %s keeps its limit of %s, because there is no room for the one that is set: %s",
				r.DirectoryName, overview.Size(j.BytesLimit), j.LimitRefused)
		}
	}
	return c.Show(set, func(t *Table) {
		t.Row("SETTING", "VALUE")
		for _, one := range journalSettings(set) {
			value := one.value
			if value == "" {
				value = "default"
			}
			t.Row(one.flag, value)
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
		return optionalText(v, "never", func(n int64) string { return overview.Size(uint64(n)) })
	}
	age := func(v *float64, none string) string { return optionalText(v, none, overview.Seconds) }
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

func optionalText[T comparable](v *T, none string, show func(T) string) string {
	switch {
	case v == nil:
		return ""
	case *v == *new(T):
		return none
	}
	return show(*v)
}

// describeJournalSettings adds the settings that override the node's defaults to a journal's description.
func describeJournalSettings(t *Table, j api.Journal) {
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

// clientStateText formats a client's state, and whether it is exempt from disconnection.
func clientStateText(client api.JournalClient) string {
	if client.NeverDisconnect {
		return string(client.State) + ", never disconnected"
	}
	return string(client.State)
}

// The following functions parse settings. -1 means none, see [api.JournalSetRequest].

func parseBytes(text string) (int64, error) {
	n, err := ParseSize(text)
	return int64(min(n, math.MaxInt64)), err
}

func parsePositiveDuration(text string) (time.Duration, error) {
	d, err := parseDurationOrNone(text)
	if err == nil && d < 0 {
		err = fmt.Errorf("duration %q: it is more than nothing", text)
	}
	return d, err
}

func parseDurationOrNone(text string) (time.Duration, error) {
	d, err := ParseDuration(text)
	switch {
	case err == nil && d < 0:
		return 0, fmt.Errorf("duration %q: it is not negative", text)
	case d == 0:
		return -1, err
	}
	return d, err
}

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

func parseSwitch(text string) (int, error) {
	on, err := strconv.ParseBool(text)
	switch {
	case err != nil:
		return 0, fmt.Errorf("%q: say true or false", text)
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

// orNever takes the word never for none as well.
func orNever[T ~int64](parse func(string) (T, error)) func(string) (T, error) {
	return func(text string) (T, error) {
		if text == Never {
			return -1, nil
		}
		return parse(text)
	}
}
