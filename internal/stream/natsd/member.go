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
	// answerTime is how long a server to which there is a route may take to answer.
	answerTime = 3 * time.Second
	tendEvery  = time.Second
	rollEvery  = 2 * time.Second
)

// Member is a server's part in its cluster. The members speak with each other in the system account, which only
// they reach: from inside their processes.
type Member struct {
	*membership
	key     *keys.Key // of the system account's one user
	server  *server.Server
	system  *nats.Conn
	offered atomic.Pointer[Keyring]
	stop    func()
	voter   *voter
	stuck   atomic.Pointer[map[string]int] // see [report].Stuck
	// removalAsked is when a member last took a step of a removal.
	removalAsked atomic.Pointer[time.Time]
}

// Member returns nil for a server that is alone.
func (s *Server) Member() *Member { return s.cfg.member }

// startMember is [Start] for a server of a cluster. It does not wait for the others: see [Member.Awaited].
func startMember(ctx context.Context, cfg Config) (s *Server, err error) {
	if cfg.member, err = enrol(ctx, cfg); err != nil {
		return nil, err
	}
	if s, err = runUnnoted(ctx, cfg); err != nil {
		return nil, err
	}
	if err := cfg.member.attend(ctx, s); err != nil {
		s.Stop()
		return nil, err
	}
	return s, nil
}

// enrol makes sure, before a server runs, that it may with its folder and among its neighbours.
func enrol(ctx context.Context, cfg Config) (*Member, error) {
	if cfg.Sync != SyncAlways {
		return nil, fmt.Errorf("a server of a cluster cannot sync by %q: what a replicated stream has acknowledged may be in no block file", cfg.Sync)
	}
	noted, err := readMembership(cfg)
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
	if err := cmp.Or(followEra(cfg, neighbours), misfit(neighbours, cfg.Name, "")); err != nil {
		return nil, err
	}
	key, err := keys.New()
	if err != nil {
		return nil, err
	}
	if err := noted.begin(); err != nil {
		return nil, err
	}
	voter, err := newVoter(cfg)
	return &Member{membership: noted, key: key, stop: func() {}, voter: voter}, err
}

// attend answers the other members, and looks after a server that runs, until stop is called.
func (m *Member) attend(ctx context.Context, s *Server) (err error) {
	m.server = s.srv()
	if !m.server.ReadyForConnections(2 * addressTime) { // its routes begin in the background
		return fmt.Errorf("NATS server does not listen for other nodes on %s: its log says why", m.cfg.Cluster.Listen)
	}
	options := append(m.key.Options(), nats.InProcessServer(insider{s}), nats.Name("tidemark member"), nats.MaxReconnects(-1), nats.Timeout(tlsTime))
	if m.system, err = nats.Connect("", options...); err != nil {
		return fmt.Errorf("enter the system account: %w", err)
	}
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	var tending sync.WaitGroup
	m.stop = func() {
		end()
		tending.Wait()
		m.system.Close()
	}
	tending.Go(func() {
		for wait.Sleep(life, tendEvery) {
			m.expel(life)
		}
	})
	tending.Go(func() { m.keepVoting(life) })
	tending.Go(func() { m.watchFollowers(life) })
	tending.Go(func() {
		for wait.Sleep(life, spreadEvery) {
			m.spread(life)
		}
	})
	tending.Go(func() { m.keepStoring(life) })
	tending.Go(func() { m.resignOnHang(life, m.cfg.Cluster.FailureTimeout.Scale(hangTime)) })
	return errors.Join(answer(m, rollSubject, m.report), answer(m, keyringSubject, m.keyring))
}

// answer has a member answer what [gather] asks.
func answer[Question, Answer any](m *Member, subject string, f func(Question) Answer) error {
	_, err := m.system.Subscribe(subject, func(msg *nats.Msg) {
		var question Question
		if json.Unmarshal(msg.Data, &question) != nil {
			return
		}
		if data, err := json.Marshal(f(question)); err == nil {
			_ = msg.Respond(data) // who asked takes this server for absent
		}
	})
	return err
}

// gather asks all servers to which there is a route, and this one. all is false if some did not answer in time.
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
	waiting, cancel := context.WithTimeout(ctx, answerTime)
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

// meta is the group of all servers, which decides where streams are kept, as this one knows it.
func (m *Member) meta() server.RaftzGroup {
	groups := m.server.Raftz(&server.RaftzOptions{GroupFilter: metaGroup})
	if groups == nil {
		return server.RaftzGroup{}
	}
	return (*groups)[systemAccount][metaGroup]
}

// Removed is closed when this server has learnt that it was removed from its cluster.
func (m *Member) Removed() <-chan struct{} { return m.gone }

// Majority returns an error while this server reaches too few of the others for anything to be written.
func (m *Member) Majority() error {
	if meta, reached := m.meta(), m.server.NumRemotes()+1; reached < meta.QuorumNeeded {
		return fault.New(fault.NoQuorum, "this node reaches %d of the site's %d nodes, itself included, and needs %d", reached, meta.Size, meta.QuorumNeeded)
	}
	return nil
}

// Awaited says what this server waits for before it can use the site's streams; nothing if it can. An error is
// what waiting does not cure.
func (m *Member) Awaited(ctx context.Context) ([]string, error) {
	// A server that was removed follows the leader too, and calls itself healthy: a majority must have had its say.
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
	if err := cmp.Or(followEra(m.cfg, neighbours), misfit(neighbours, m.cfg.Name, m.server.ID())); err != nil {
		return nil, err
	}
	if withheld != "" {
		return append([]string{withheld}, absent(neighbours)...), nil
	}
	if lines := absent(neighbours); len(lines) > 0 {
		return lines, nil
	}
	return []string{"the nodes elect a leader"}, nil
}
