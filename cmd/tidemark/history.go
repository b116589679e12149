package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

func newHistory(c *cli) *cobra.Command {
	var around moment
	var span time.Duration
	cmd := &cobra.Command{
		Use: "history POOL/DIR", Short: "Show how far back a directory can be reached, and what happened when", Args: takes(1, 1),
		Long: `Shows the oldest moment that 'tidemark clone --at' and 'tidemark restore --at'
reach at this site, what the history takes, and the marks.

With --around it lists the writes of each minute and the operations near a
moment. Give a line's BEFORE to --at to get the directory just before it.

` + momentHelp,
	}
	cmd.Flags().Var(&around, "around", "list what happened near this moment")
	durationVar(cmd.Flags(), &span, "span", 10*time.Minute, "how far --around looks to either side")
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		name, err := parseDirectory(args[0])
		switch {
		case err != nil:
			return err
		case span <= 0:
			return fault.New(fault.Usage, "--span %s: it must be more than zero", span)
		case around.String() == "" && cmd.Flags().Changed("span"):
			return fault.New(fault.Usage, "--span would be ignored: there is no --around")
		}
		s := c.client()
		defer s.close()
		if around.String() != "" {
			return showAround(ctx, c, s, name, around.Moment, span)
		}
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		return showPast(ctx, c, s, name, api.PastInfo, api.Nothing{})
	})
	cmd.AddCommand(newHistorySet(c))
	return cmd
}

// Retention is a flag for how long something is kept: a duration, or off.
type age struct{ duration }

// Set implements pflag.Value.
func (a *age) Set(text string) error {
	if strings.EqualFold(text, "off") {
		text = "0"
	}
	err := a.duration.Set(text)
	if err == nil && a.duration < 0 {
		return errors.New("it is less than zero")
	}
	return err
}

func newHistorySet(c *cli) *cobra.Command {
	var keep age
	var keepBytes uint64
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Say how long a directory's past is kept", Args: takes(1, 1),
		Long: `From now on every copy of the directory keeps its past for --keep, so that any
moment in it can be reached. The history has room of its own: when that runs
out, the oldest moments go, after an alarm. Marks and snapshots never go for
room. What is not given stays as it is.`,
	}
	cmd.Flags().Var(&keep, "keep", "how far back, like 48h or 7d; 0 or off: keep no history")
	cmd.Flags().Var((*offset)(&keepBytes), "keep-bytes", "the most that the history may take, like 100GiB; 0: what the disk can spare")
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *client, name events.DirectoryName) error {
		var request api.PastSetRequest
		if cmd.Flags().Changed("keep") {
			request.Keep = (*time.Duration)(&keep.duration)
		}
		if cmd.Flags().Changed("keep-bytes") {
			request.KeepBytes = &keepBytes
		}
		if request == (api.PastSetRequest{}) {
			return fault.New(fault.Usage, "history set needs --keep or --keep-bytes")
		}
		return showPast(ctx, c, s, name, api.PastSet, request)
	})
	return cmd
}

// showHistory sends a request whose reply describes a directory's retained history, and prints that.
func showPast(ctx context.Context, c *cli, s *client, name events.DirectoryName, request string, body any) error {
	past, err := askByName[api.Past](ctx, s, name, request, body)
	if err != nil {
		return err
	}
	if past.KeepSeconds == 0 && request == api.PastInfo {
		c.say("no history is kept: `%s` begins one", hints.SaidTo(c.natsURL, hints.Command("history", "set", name.String(), "--keep", "48h")))
	}
	past.Marks = list(past.Marks)
	return c.show(past, func(t *table) { pastRows(t, past) })
}

func pastRows(t *table, past api.Past) {
	var reaches, room string
	if past.Reaches != nil {
		reaches = reachedText(*past.Reaches)
	}
	if past.RoomSeconds > 0 {
		const day = 24 * 60 * 60
		if room = overview.Seconds(past.RoomSeconds); past.RoomSeconds > 3*day {
			room = fmt.Sprintf("%.0f days", past.RoomSeconds/day)
		}
		room += " at today's " + overview.Size(uint64(past.Rate)) + "/s"
	}
	takes := overview.Size(past.Bytes)
	if past.KeepBytes > 0 {
		takes += " of " + overview.Size(past.KeepBytes)
	}
	t.row("directory:", past.Name)
	t.row("keep:", cmp.Or(setting(past.KeepSeconds), "off"))
	t.row("reaches back to:", reaches)
	t.row("takes:", takes)
	t.row("restore points:", past.Points)
	t.row("room for:", room)
	if len(past.Marks) > 0 {
		t.gap()
		markRows(t, past.Marks...)
	}
}

// showAround prints the activity near a point in time. --timeout bounds the time between the host's progress reports.
func showAround(ctx context.Context, c *cli, s *client, name events.DirectoryName, at api.Moment, span time.Duration) error {
	asking, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(asking, name)
	if err != nil {
		return err
	}
	if at.Mark != "" || at.Position != 0 {
		found, err := CallHostRetry[api.Reached](asking, s, d, api.PastFind, at)
		if err != nil {
			return err
		}
		at.Time = found.Time
	}
	request := api.AroundRequest{Time: cmp.Or(at.Time, events.InstantOf(time.Now())), Span: span}
	around, err := askLong[api.Around](ctx, s, d, c.timeout, api.PastAround, request, func(rpc.Progress) {})
	if err != nil {
		return err
	}
	around.Minutes, around.Operations = list(around.Minutes), list(around.Operations)
	return c.show(around, func(t *table) { aroundRows(t, around) })
}

// aroundRows writes minutes and operations in the order of their times.
func aroundRows(t *table, around api.Around) {
	var lines []api.Happened
	for _, m := range around.Minutes {
		what := fmt.Sprintf("writes in this minute: %d, %s", m.Writes, overview.Size(m.Bytes))
		if m.Discarded > 0 {
			what += "; " + overview.Size(m.Discarded) + " discarded or zeroed"
		}
		lines = append(lines, api.Happened{Reached: api.Reached{Time: m.Time}, Before: m.Before, What: what})
	}
	lines = append(lines, around.Operations...)
	slices.SortStableFunc(lines, func(a, b api.Happened) int { return cmp.Compare(a.Time, b.Time) })
	t.row("TIME", "BEFORE", "WHAT")
	for _, line := range lines {
		t.row(line.Time.Time().Format(time.RFC3339), line.Before, line.What)
	}
}
