package webhook

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/stream/bus"
)

// letterKey identifies a letter: one event for one webhook.
type letterKey struct {
	webhook  string
	sequence uint64
}

// letters is the set of dead letters, folded from DELIVERIES.
type letters struct {
	known chan struct{} // closed once the fold has caught up

	mu   sync.Mutex
	dead map[letterKey]deadLetter
}

// deadLetter is an abandoned letter, with the sequence of its record in DELIVERIES.
type deadLetter struct {
	events.LetterDied
	recordSequence uint64
}

func newLetters() *letters {
	return &letters{known: make(chan struct{}), dead: map[letterKey]deadLetter{}}
}

// follow keeps the set of dead letters, the events whose delivery was given up, in step with the stream DELIVERIES
// until ctx ends.
func (l *letters) follow(ctx context.Context, b *bus.Bus, log *slog.Logger, m *metrics) {
	caughtUp := sync.OnceFunc(func() { close(l.known) })
	evolve := func(seq uint64, fact events.Fact) error {
		deadCount := l.evolve(seq, fact)
		m.dead.Set(float64(deadCount))
		return nil
	}
	for {
		err := b.Watch(ctx, events.StreamDeliveries, events.LettersSubject("*"), caughtUp, evolve)
		if ctx.Err() != nil {
			return
		}
		log.Warn("reading dead letters failed; retrying", "error", err)
		if !wait.Sleep(ctx, reopenDelay) {
			return
		}
	}
}

// evolve applies a fact, and returns the number of dead letters.
func (l *letters) evolve(seq uint64, fact events.Fact) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch f := fact.(type) {
	case *events.LetterDied:
		l.dead[letterKey{f.Webhook, f.Sequence}] = deadLetter{*f, seq}
	case *events.LetterResent:
		delete(l.dead, letterKey{f.Webhook, f.Sequence})
	case *events.LetterDiscarded:
		delete(l.dead, letterKey{f.Webhook, f.Sequence})
	}
	return len(l.dead)
}

// list returns the dead letters, by webhook and age.
func (l *letters) list() []deadLetter {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Values(l.dead), func(a, b deadLetter) int {
		return cmp.Or(strings.Compare(a.Webhook, b.Webhook), cmp.Compare(a.Sequence, b.Sequence))
	})
}

// await returns once the fold has caught up.
func (l *letters) await(ctx context.Context) error {
	if err := wait.For(ctx, l.known); err != nil {
		return fault.New(fault.NotReady, "the dead letters are being read: %w", err)
	}
	return nil
}

// list returns the webhooks that are configured here or still have dead letters.
func (s *Service) list(ctx context.Context, _ api.Nothing) ([]api.Webhook, error) {
	if err := s.letters.await(ctx); err != nil {
		return nil, err
	}
	all := s.webhooks(ctx)
	for _, d := range s.letters.list() {
		i := slices.IndexFunc(all, func(h api.Webhook) bool { return h.Webhook == d.Webhook })
		if i < 0 {
			i = len(all)
			all = append(all, api.Webhook{Webhook: d.Webhook, Host: d.Host})
		}
		all[i].Dead++
	}
	return all, nil
}

func (s *Service) listDead(ctx context.Context, _ api.Nothing) ([]api.DeadLetter, error) {
	if err := s.letters.await(ctx); err != nil {
		return nil, err
	}
	var all []api.DeadLetter
	for _, d := range s.letters.list() {
		all = append(all, apiDeadLetter(d))
	}
	return all, nil
}

func apiDeadLetter(d deadLetter) api.DeadLetter {
	return api.DeadLetter{
		Webhook: d.Webhook, Host: d.Host, Sequence: d.Sequence, Event: d.Turn, Tries: d.Tries, Error: d.Error, At: d.At,
	}
}

// retry queues the selected dead letters, the events whose delivery was given up, to be sent again, and returns them.
// If concurrent requests select the same letter, only one of them takes effect.
func (s *Service) retry(ctx context.Context, r api.Letters) ([]api.DeadLetter, error) {
	return s.resolveLetters(ctx, r, func(d deadLetter) (events.Fact, error) {
		if !s.configured(d.Webhook) {
			if r.Webhook == "" { // a request for all webhooks skips this one
				return nil, nil
			}
			return nil, fault.New(fault.NotReady,
				"webhook %s at %s is not configured any more: start the notifier with its URL, or `%s` it",
				d.Webhook, d.Host, hints.Command("webhook", "dead", "discard"))
		}
		return &events.LetterResent{
			Webhook: d.Webhook, Host: d.Host, Sequence: d.Sequence, Turn: d.Turn, At: events.InstantOf(time.Now()),
		}, nil
	})
}

// discard drops dead letters.
func (s *Service) discard(ctx context.Context, r api.Letters) ([]api.DeadLetter, error) {
	return s.resolveLetters(ctx, r, func(d deadLetter) (events.Fact, error) {
		return &events.LetterDiscarded{Webhook: d.Webhook, Sequence: d.Sequence, At: events.InstantOf(time.Now())}, nil
	})
}

// resolveLetters resends or discards the dead letters that r selects, which are events whose delivery was given up. For
// each letter, it publishes the fact that factFor returns, or skips the letter if that fact is nil. It returns the
// letters whose fact was stored. In r, an empty Webhook selects all webhooks, and a zero Sequence selects all events.
func (s *Service) resolveLetters(
	ctx context.Context, r api.Letters, factFor func(deadLetter) (events.Fact, error),
) ([]api.DeadLetter, error) {
	if err := s.letters.await(ctx); err != nil {
		return nil, err
	}
	settled := []api.DeadLetter{}
	for _, d := range s.letters.list() {
		otherWebhook := r.Webhook != "" && r.Webhook != d.Webhook
		otherEvent := r.Sequence != 0 && r.Sequence != d.Sequence
		if otherWebhook || otherEvent {
			continue
		}
		fact, err := factFor(d)
		if err != nil {
			return settled, err
		}
		if fact == nil {
			continue
		}
		_, err = s.bus.PublishOver(ctx, events.StreamDeliveries, d.recordSequence, fact)
		switch {
		case errors.Is(err, bus.ErrOvertaken): // another request has resolved the letter
		case err != nil:
			return settled, err
		default:
			settled = append(settled, apiDeadLetter(d))
		}
	}
	if len(settled) == 0 && r.Sequence != 0 {
		return nil, fault.New(fault.NotFound, "no such dead letter: `%s` shows them", hints.Command("webhook", "dead", "list"))
	}
	return settled, nil
}

// configured reports whether a webhook's URL is configured here.
func (s *Service) configured(name string) bool {
	return slices.ContainsFunc(s.workers, func(w *worker) bool { return w.endpoint.Name == name })
}
