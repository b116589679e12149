package main

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

// KeptJournal describes a former journal that a reset has kept.
type KeptJournal struct {
	Name string `json:"name"`
	// First and Last are the end positions of its first and last messages.
	First    events.Position `json:"first"`
	Last     events.Position `json:"last"`
	Messages uint64          `json:"messages"`
}

func newJournalKept(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "kept POOL/DIR", Short: "List the former journals of a directory, which resets have kept", Args: takes(1, 1),
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			all, bytes, err := c.journals(s).ListKept(ctx, name)
			if err != nil {
				return err
			}
			return c.Show(all, func(t *Table) {
				t.Row("NAME", "FROM", "TO", "MESSAGES")
				for _, k := range all {
					t.Row(k.Name, k.First, k.Last, k.Messages)
				}
				if len(all) > 0 {
					t.Gap()
					t.Row("together:", overview.Size(bytes))
				}
			})
		}),
	}
}

func newJournalDiscard(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "discard POOL/DIR NAME", Short: "Delete a former journal that a reset has kept", Args: takes(2, 2),
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseDirectory(args[0])
			if err != nil {
				return err
			}
			d, err := s.Resolve(ctx, name)
			if err != nil {
				return err
			}
			if _, err := Call[api.Nothing](ctx, s, api.JournalDiscard, api.JournalDiscardRequest{DirectoryName: name, Directory: d.ID, Kept: args[1]}); err != nil {
				return err
			}
			return c.ShowDone("discarded", args[1])
		}),
	}
}

// ListKept returns the former journals of a directory, oldest first, and their total size.
func (s *Session) ListKept(ctx context.Context, name events.DirectoryName) (all []KeptJournal, bytes uint64, err error) {
	j, err := s.resolve(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	formers, bytes, err := j.formers(ctx, name)
	all = make([]KeptJournal, len(formers))
	for i := 0; i < len(formers) && err == nil; i++ {
		all[i], err = formers[i].describe(ctx)
	}
	return all, bytes, err
}

// formers returns a directory's former journals, oldest first, and their total size. Each occupies a contiguous range
// of one stream.
func (j stream) formers(ctx context.Context, name events.DirectoryName) (all []formerJournal, bytes uint64, err error) {
	j.name = events.KeptStream(name, j.directory.ID)
	log, err := j.bus.ExistingLog(ctx, j.name)
	if errors.Is(err, bus.ErrNotFound) {
		return nil, 0, nil
	}
	if err == nil {
		j.state, err = log.State(ctx)
	}
	if err != nil {
		return nil, 0, err
	}
	subjects, err := j.bus.Subjects(ctx, j.name)
	end := j.state.Last
	for _, subject := range slices.Backward(subjects) {
		f := formerJournal{subject[strings.LastIndexByte(subject, '.')+1:], j}
		last, err := j.bus.Last(ctx, j.name, subject)
		if errors.Is(err, bus.ErrNotFound) { // it is damaged, and ends somewhere before the next journal
			last.Sequence, err = end, nil
		}
		if err != nil {
			return nil, 0, err
		}
		first, err := log.Next(ctx, 1, subject)
		if errors.Is(err, bus.ErrNotFound) { // none of it is readable
			first.Sequence, err = last.Sequence+1, nil
		}
		if err != nil {
			return nil, 0, err
		}
		f.state.First, f.state.Last = first.Sequence, last.Sequence
		end = first.Sequence - 1
		all = append(all, f)
	}
	slices.Reverse(all)
	return all, j.state.Bytes, err
}

// formerJournal is a former journal with its name.
type formerJournal struct {
	name string
	stream
}

// former returns a former journal of the directory, and all later journals including the current one.
func (j stream) former(ctx context.Context, name events.DirectoryName, kept string) (former stream, later []stream, err error) {
	all, _, err := j.formers(ctx, name)
	if err != nil {
		return j, nil, err
	}
	i := slices.IndexFunc(all, func(f formerJournal) bool { return f.name == kept })
	if i < 0 {
		return j, nil, fault.New(fault.NotFound, "no journal %q of %s is kept: `%s` lists them", kept, name, hints.Command("journal", "kept", name.String()))
	}
	for _, f := range all[i+1:] {
		later = append(later, f.stream)
	}
	return all[i].stream, append(later, j), nil
}

func (f formerJournal) describe(ctx context.Context) (KeptJournal, error) {
	k := KeptJournal{Name: f.name, Messages: f.state.Last + 1 - f.state.First}
	log, err := f.bus.ExistingLog(ctx, f.stream.name)
	if err != nil || k.Messages == 0 {
		return k, err
	}
	if m := messageFrom(ctx, log, f.state.First, 1); m != nil {
		k.First = m.Ends().Position
	}
	if m := messageFrom(ctx, log, f.state.Last, -1); m != nil {
		k.Last = m.Ends().Position
	}
	return k, nil
}
