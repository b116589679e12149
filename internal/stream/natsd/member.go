package natsd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	systemAccount = "SYS"
	metaGroup     = "_meta_"
	// replyTimeout is how long a server with a route may take to reply.
	replyTimeout = 3 * time.Second
	pollInterval = time.Second
	rollInterval = 2 * time.Second
)

// Member is a server's role in its cluster. The members communicate in the system account, which only they can reach,
// from inside their processes.
type Member struct {
	*membership
	key     *keys.Key // of the system account's one user
	server  *server.Server
	system  *nats.Conn
	offered atomic.Pointer[Keyring]
	stop    func()
	voter   *voter
	stuck   atomic.Pointer[map[string]int] // see [report].Stuck
	// lastRemovalStep is when any member last took a step of a removal.
	lastRemovalStep atomic.Pointer[time.Time]
}

// Member returns nil for a single server.
func (s *Server) Member() *Member { return s.cfg.member }

// startMember is [Start] for a server of a cluster. It does not wait for the others: see [Member.Awaited].
func startMember(ctx context.Context, cfg Config) (s *Server, err error) {
	if cfg.member, err = newMember(ctx, cfg); err != nil {
		return nil, err
	}
	if s, err = runWithoutMarkers(ctx, cfg); err != nil {
		return nil, err
	}
	if err := cfg.member.start(ctx, s); err != nil {
		s.Stop()
		return nil, err
	}
	return s, nil
}

// newMember checks, before a server runs, that its folder and its neighbours allow it to join.
func newMember(ctx context.Context, cfg Config) (*Member, error) {
	if cfg.Sync != SyncAlways {
		return nil, fmt.Errorf("a server of a cluster cannot sync by %q: what a replicated stream has acknowledged may be in no block file", cfg.Sync)
	}
	recorded, err := readMembership(cfg)
	if err != nil {
		return nil, err
	}
	if err := awaitAddress(ctx, cfg.Cluster.Listen); err != nil {
		return nil, err
	}
	neighbours, err := cfg.Cluster.neighbours(ctx, cfg.Name)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(followEra(cfg, neighbours), checkNeighbours(neighbours, cfg.Name, "")); err != nil {
		return nil, err
	}
	key, err := keys.New()
	if err != nil {
		return nil, err
	}
	if err := recorded.begin(); err != nil {
		return nil, err
	}
	voter, err := newVoter(cfg)
	return &Member{membership: recorded, key: key, stop: func() {}, voter: voter}, err
}

// start answers the other members, and monitors the running server, until stop is called.
func (m *Member) start(ctx context.Context, s *Server) (err error) {
	m.server = s.srv()
	if !m.server.ReadyForConnections(2 * addressTimeout) { // its routes begin in the background
		return fmt.Errorf("NATS server does not listen for other nodes on %s: its log says why", m.cfg.Cluster.Listen)
	}
	options := append(m.key.Options(), nats.InProcessServer(inProcessProvider{s}), nats.Name("tidemark member"), nats.MaxReconnects(-1), nats.Timeout(tlsTimeout))
	if m.system, err = nats.Connect("", options...); err != nil {
		return fmt.Errorf("enter the system account: %w", err)
	}
	background, end := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	m.stop = func() {
		end()
		running.Wait()
		m.system.Close()
	}
	running.Go(func() {
		for wait.Sleep(background, pollInterval) {
			m.expel(background)
		}
	})
	running.Go(func() { m.keepVoting(background) })
	running.Go(func() { m.watchFollowers(background) })
	running.Go(func() {
		for wait.Sleep(background, spreadInterval) {
			m.spread(background)
		}
	})
	running.Go(func() { m.reviveOnFault(background) })
	running.Go(func() { m.resignOnHang(background, m.cfg.Cluster.FailureTimeout.Scale(hangTimeout)) })
	return errors.Join(answer(m, rollSubject, m.report), answer(m, keyringSubject, m.keyring))
}

// answer has a member reply to the requests of [gather].
func answer[Question, Answer any](m *Member, subject string, f func(Question) Answer) error {
	_, err := m.system.Subscribe(subject, func(msg *nats.Msg) {
		var question Question
		if json.Unmarshal(msg.Data, &question) != nil {
			return
		}
		if data, err := json.Marshal(f(question)); err == nil {
			_ = msg.Respond(data) // the sender then counts this server as absent
		}
	})
	return err
}

// gather sends a request to this server and to all that it has a route to. all is false if some did not reply in time.
func gather[Answer any](ctx context.Context, m *Member, subject string, question any) (answers []Answer, all bool, err error) {
	data, err := json.Marshal(question)
	if err != nil {
		return nil, false, err
	}
	sub, err := m.system.SubscribeSync(m.system.NewInbox())
	if err != nil {
		return nil, false, err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	if err := m.system.PublishRequest(subject, sub.Subject, data); err != nil {
		return nil, false, err
	}
	waiting, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	for len(answers) <= m.server.NumRemotes() {
		msg, err := sub.NextMsgWithContext(waiting)
		if err != nil {
			return answers, false, ctx.Err()
		}
		var a Answer
		if err := json.Unmarshal(msg.Data, &a); err != nil {
			return nil, false, fmt.Errorf("answer to %s: %w", subject, err)
		}
		answers = append(answers, a)
	}
	return answers, true, nil
}

// meta returns this server's view of the meta group: the Raft group of all servers, which places the streams.
func (m *Member) meta() server.RaftzGroup {
	groups := m.server.Raftz(&server.RaftzOptions{GroupFilter: metaGroup})
	if groups == nil {
		return server.RaftzGroup{}
	}
	return (*groups)[systemAccount][metaGroup]
}

// Removed is closed when this server finds that it was removed from its cluster.
func (m *Member) Removed() <-chan struct{} { return m.gone }

// Majority returns an error while this server reaches too few of the others for anything to be written.
func (m *Member) Majority() error {
	if meta, reached := m.meta(), m.server.NumRemotes()+1; reached < meta.QuorumNeeded {
		return fault.New(fault.NoQuorum, "this node reaches %d of the site's %d nodes, itself included, and needs %d", reached, meta.Size, meta.QuorumNeeded)
	}
	return nil
}

// Awaited lists what this server waits for before it can use the site's streams; nothing if it can. An error means that
// waiting will not help.
func (m *Member) Awaited(ctx context.Context) ([]string, error) {
	// A removed server also follows the leader and reports itself healthy, so a majority must have answered the roll call.
	admitted := false
	withheld, stamped, err := m.voter.waiting()
	if err != nil {
		return nil, err
	}
	if meta := m.meta(); stamped && meta.Leader != "" && m.server.Healthz(&server.HealthzOptions{JSMetaOnly: true}).Error == "" {
		reports, err := m.callRoll(ctx, rollCall{})
		if err != nil {
			return nil, err
		}
		admitted = len(reports) >= meta.QuorumNeeded
	}
	if slices.Contains(m.removed(), m.cfg.Name) {
		return nil, removedError(m.cfg.Name)
	}
	if admitted {
		return nil, nil
	}
	neighbours, err := m.cfg.Cluster.neighbours(ctx, m.cfg.Name)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(followEra(m.cfg, neighbours), checkNeighbours(neighbours, m.cfg.Name, m.server.ID())); err != nil {
		return nil, err
	}
	if withheld != "" {
		return append([]string{withheld}, unreachable(neighbours)...), nil
	}
	if lines := unreachable(neighbours); len(lines) > 0 {
		return lines, nil
	}
	return []string{"the nodes elect a leader"}, nil
}
