package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func newJournal(c *cli) *cobra.Command {
	return group("journal", "Inspect and manage the journals of directories",
		&cobra.Command{
			Use: "info POOL/DIR", Short: "Show a journal's stream and settings", Args: takes(1, 1),
			RunE: c.requestDirectory(c.journalInfo),
		},
		&cobra.Command{
			Use: "status POOL/DIR", Short: "Show the positions of a journal and its clients", Args: takes(1, 1),
			RunE: c.requestDirectory(c.journalStatus),
		},
		&cobra.Command{
			Use: "tags POOL/DIR", Short: "List a journal's primaries over time", Args: takes(1, 1),
			RunE: c.requestDirectory(c.journalTags),
		},
		newJournalInspect(c), newJournalExport(c), newJournalImport(c), newJournalReset(c), newJournalKept(c), newJournalDiscard(c), newJournalDisconnect(c), newJournalSet(c),
	)
}

func (c *cli) journalInfo(ctx context.Context, s *Client, name events.DirectoryName) error {
	j, err := CallByName[api.Journal](ctx, s, name, api.JournalInfo, api.Nothing{})
	if err != nil {
		return err
	}
	return c.Show(j, func(t *Table) {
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
		t.Row("limit:", overview.Size(j.BytesLimit))
		t.Row("flushed at:", overview.Size(j.FlushBytes), "or", limitText(j.FlushEntries > 0, fmt.Sprint(j.FlushEntries, " entries")),
			"or after", time.Duration(j.FlushSeconds*float64(time.Second)))
		t.Row("at once until a flush:", j.Writethrough)
		t.Row("appends in flight:", j.InFlight)
		t.Row("data in one entry:", overview.Size(j.PayloadBytes))
		t.Row("disconnects at:", limitText(j.LagBytes > 0, overview.Size(j.LagBytes)), "or", limitText(j.LagSeconds > 0, overview.Seconds(j.LagSeconds)))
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

func (c *cli) journalStatus(ctx context.Context, s *Client, name events.DirectoryName) error {
	j, err := c.journals(s).Status(ctx, name)
	if err != nil {
		return err
	}
	j.Clients = List(j.Clients)
	return c.Show(j, func(t *Table) {
		t.Row("state:", j.State, j.Error)
		t.Row("minimum:", j.Minimum)
		t.Row("last entry:", events.At(j.Tag, j.Entry))
		t.Row("entries ever:", j.Entries)
		t.Row("takes:", overview.Size(j.Bytes))
		t.Gap()
		t.Row("CLIENT", "STATE", "COMMITTED", "ENTRIES BEHIND", "BYTES BEHIND", "SEEN")
		for _, client := range j.Clients {
			t.Row(client.ID, clientStateText(client), events.At(client.Commit.Tag, client.Commit.Entry), client.Entries,
				overview.Size(client.Bytes), client.Seen.Time().Format(time.RFC3339))
		}
	})
}

func (c *cli) journalTags(ctx context.Context, s *Client, name events.DirectoryName) error {
	tags, err := c.journals(s).Tags(ctx, name)
	if err != nil {
		return err
	}
	return c.Show(List(tags), func(t *Table) {
		names := s.SiteNames(ctx, name.Pool)
		t.Row("TAG", "REASON", "SITE", "NODE", "CONTINUES", "SINCE")
		for _, tag := range tags {
			t.Row(tag.Tag, tag.Reason, cmp.Or(names[tag.Site], tag.Site), tag.Node, events.At(tag.Predecessor.Tag, tag.Predecessor.Entry), tag.At.Time().Format(time.RFC3339))
		}
	})
}

func newJournalDisconnect(c *cli) *cobra.Command {
	var id string
	cmd := &cobra.Command{
		Use: "disconnect POOL/DIR --client ID", Short: "Stop retaining journal entries for a client", Args: takes(1, 1),
		Long: `Stops retaining entries for a client, so that the journal can be trimmed. The
client needs a resync when it returns. 'tidemark journal status' lists the
clients' IDs.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			if id == "" {
				return fault.New(fault.Usage, "say which client: --client ID, as `tidemark journal status` shows it")
			}
			if _, err := CallByName[api.Nothing](ctx, s, name, api.JournalDisconnect, api.JournalClientRequest{Client: id}); err != nil {
				return err
			}
			return c.ShowDone("disconnected", id)
		}),
	}
	cmd.Flags().StringVar(&id, "client", "", "`ID` of the client: SITE.NODE")
	return cmd
}

func describeFrontLog(f *api.FrontLog) string {
	if f.Frames == 0 {
		return f.Mode
	}
	return fmt.Sprintf("%s (has answered %d flushes, and %d messages early)", f.Mode, f.Flushes, f.Early)
}

func (c *cli) journals(s *Client) *Session { return NewSession(&c.Console, s, c.timeout) }
