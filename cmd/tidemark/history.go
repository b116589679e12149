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
	var around PointInTime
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
	DurationVar(cmd.Flags(), &span, "span", 10*time.Minute, "how far --around looks to either side")
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		name, err := ParseDirectory(args[0])
		switch {
		case err != nil:
			return err
		case span <= 0:
			return fault.New(fault.Usage, "--span %s: it must be more than zero", span)
		case around.String() == "" && cmd.Flags().Changed("span"):
			return fault.New(fault.Usage, "--span would be ignored: there is no --around")
		}
		s := c.client()
		defer s.Close()
		if around.String() != "" {
			return showAround(ctx, c, s, name, around.Moment, span)
		}
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		return showHistory(ctx, c, s, name, api.PastInfo, api.Nothing{})
	})
	cmd.AddCommand(newHistorySet(c))
	return cmd
}

// Retention is a flag for how long something is kept: a duration, or off.
type Retention struct{ Duration }

// Set implements pflag.Value.
func (r *Retention) Set(text string) error {
	if strings.EqualFold(text, "off") {
		text = "0"
	}
	err := r.Duration.Set(text)
	if err == nil && r.Duration < 0 {
		return errors.New("it is less than zero")
	}
	return err
}

func newHistorySet(c *cli) *cobra.Command {
	var keep Retention
	var keepBytes uint64
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Say how long a directory's past is kept", Args: takes(1, 1),
		Long: `From now on every copy of the directory keeps its past for --keep, so that any
moment in it can be reached. The history has room of its own: when that runs
out, the oldest moments go, after an alarm. Marks and snapshots never go for
room. What is not given stays as it is.`,
	}
	cmd.Flags().Var(&keep, "keep", "how far back, like 48h or 7d; 0 or off: keep no history")
	cmd.Flags().Var((*Offset)(&keepBytes), "keep-bytes", "the most that the history may take, like 100GiB; 0: what the disk can spare")
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
		var request api.PastSetRequest
		if cmd.Flags().Changed("keep") {
			request.Keep = (*time.Duration)(&keep.Duration)
		}
		if cmd.Flags().Changed("keep-bytes") {
			request.KeepBytes = &keepBytes
		}
		if request == (api.PastSetRequest{}) {
			return fault.New(fault.Usage, "history set needs --keep or --keep-bytes")
		}
		return showHistory(ctx, c, s, name, api.PastSet, request)
	})
	return cmd
}

// showHistory sends a request whose reply describes a directory's retained history, and prints that.
func showHistory(ctx context.Context, c *cli, s *Client, name events.DirectoryName, request string, body any) error {
	past, err := CallByName[api.Past](ctx, s, name, request, body)
	if err != nil {
		return err
	}
	if past.KeepSeconds == 0 && request == api.PastInfo {
		c.Infof("no history is kept: `%s` begins one", hints.SaidTo(c.natsURL, hints.Command("history", "set", name.String(), "--keep", "48h")))
	}
	past.Marks = List(past.Marks)
	return c.Show(past, func(t *Table) { historyRows(t, past) })
}

func historyRows(t *Table, past api.Past) {
	var reaches, capacity string
	if past.Reaches != nil {
		reaches = reachedText(*past.Reaches)
	}
	if past.RoomSeconds > 0 {
		const day = 24 * 60 * 60
		if capacity = overview.Seconds(past.RoomSeconds); past.RoomSeconds > 3*day {
			capacity = fmt.Sprintf("%.0f days", past.RoomSeconds/day)
		}
		capacity += " at today's " + overview.Size(uint64(past.Rate)) + "/s"
	}
	takes := overview.Size(past.Bytes)
	if past.KeepBytes > 0 {
		takes += " of " + overview.Size(past.KeepBytes)
	}
	t.Row("directory:", past.Name)
	t.Row("keep:", cmp.Or(settingText(past.KeepSeconds), "off"))
	t.Row("reaches back to:", reaches)
	t.Row("takes:", takes)
	t.Row("restore points:", past.Points)
	t.Row("room for:", capacity)
	if len(past.Marks) > 0 {
		t.Gap()
		markRows(t, past.Marks...)
	}
}

// showAround prints the activity near a point in time. --timeout bounds the time between the host's progress reports.
func showAround(ctx context.Context, c *cli, s *Client, name events.DirectoryName, at api.Moment, span time.Duration) error {
	reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(reqCtx, name)
	if err != nil {
		return err
	}
	if at.Mark != "" || at.Position != 0 {
		found, err := CallHostRetry[api.Reached](reqCtx, s, d, api.PastFind, at)
		if err != nil {
			return err
		}
		at.Time = found.Time
	}
	request := api.AroundRequest{Time: cmp.Or(at.Time, events.InstantOf(time.Now())), Span: span}
	around, err := CallLong[api.Around](ctx, s, d, c.timeout, api.PastAround, request, func(rpc.Progress) {})
	if err != nil {
		return err
	}
	around.Minutes, around.Operations = List(around.Minutes), List(around.Operations)
	return c.Show(around, func(t *Table) { aroundRows(t, around) })
}

// aroundRows writes minutes and operations in the order of their times.
func aroundRows(t *Table, around api.Around) {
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
	t.Row("TIME", "BEFORE", "WHAT")
	for _, line := range lines {
		t.Row(line.Time.Time().Format(time.RFC3339), line.Before, line.What)
	}
}
