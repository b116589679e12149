package natsd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

const (
	otherNodes = "the cluster's other nodes" // in errors about their listener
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
	server  *Server
	system  *nats.Conn
	offered atomic.Pointer[Keyring]
	stop    func()
	voter   *voter
	stuck   atomic.Pointer[map[string]int] // see [report].Stuck
	// unsound is why the running server cannot rely on its store; nil if it can. The server itself would go on.
	unsound atomic.Pointer[unsoundStore]
	// linkWatch has the servers to which this one has had a route.
	linkWatch linkWatch
	// lastRemovalStep is when any member last took a step of a removal.
	lastRemovalStep atomic.Pointer[time.Time]
}

func (m *Member) srv() *server.Server { return m.server.srv() }

// Member returns nil for a single server.
func (s *Server) Member() *Member { return s.cfg.member }

// startMember is [Start] for a server of a cluster. It does not wait for the others: see [Member.Awaited].
func startMember(ctx context.Context, cfg Config) (s *Server, err error) {
	if cfg.member, err = newMember(ctx, cfg); err != nil {
		return nil, err
	}
	cfg.withheld = cfg.member.voter.currentStatus().Withheld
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
		return nil, fmt.Errorf(
			"a server of a cluster cannot sync by %q: what a replicated stream has acknowledged may be in no block file", cfg.Sync)
	}
	recorded, err := readMembership(cfg)
	if err != nil {
		return nil, err
	}

	if err := awaitAddress(ctx, cfg.Cluster.Listen, otherNodes); err != nil {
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

// start begins to answer the other members and to monitor the running server, in the background until m.stop is called.
func (m *Member) start(ctx context.Context, s *Server) (err error) {
	m.server = s
	if err := m.awaitRouteListener(); err != nil {
		return err
	}
	options := append(m.key.Options(),
		nats.InProcessServer(inProcessProvider{s}), nats.Name("tidemark member"), reconnecting, nats.Timeout(tlsTimeout))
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
	running.Go(func() { m.watchLinks(background) })
	running.Go(func() { m.watchLogEnds(background) })
	running.Go(func() { m.watchFolders(background) })
	running.Go(func() {
		for wait.Sleep(background, spreadInterval) {
			m.spread(background)
		}
	})
	running.Go(func() { m.reviveOnFault(background) })
	running.Go(func() { m.resignOnHang(background, m.cfg.Cluster.FailureTimeout.Scale(hangTimeout)) })
	return errors.Join(answer(m, rollSubject, m.answerRoll), answer(m, keyringSubject, m.keyring))
}

// awaitRouteListener waits for the listener that a server opens in the background.
func (m *Member) awaitRouteListener() error {
	if !m.srv().ReadyForConnections(2 * addressTimeout) {
		return fmt.Errorf("NATS server does not listen for other nodes on %s: its log says why", m.cfg.Cluster.Listen)
	}
	return nil
}

// answer subscribes to a subject, and replies to each request of [gather] with the result of f.
func answer[Question, Answer any](m *Member, subject string, f func(Question) Answer) error {
	_, err := m.system.Subscribe(subject, func(msg *nats.Msg) {
		var question Question
		if json.Unmarshal(msg.Data, &question) != nil {
			return
		}
		if data, err := json.Marshal(f(question)); err == nil {
			_ = msg.Respond(data) // after an error the sender counts this server as absent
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
	for len(answers) <= m.srv().NumRemotes() {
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
	groups := m.srv().Raftz(&server.RaftzOptions{GroupFilter: jsfile.MetaGroup})
	if groups == nil {
		return server.RaftzGroup{}
	}
	return (*groups)[jsfile.SystemAccount][jsfile.MetaGroup]
}

// Removed returns a channel that is closed when this server finds that it was removed from its cluster.
func (m *Member) Removed() <-chan struct{} { return m.gone }

// Majority returns an error while this server reaches too few of the others for anything to be written.
func (m *Member) Majority() error {
	meta := m.meta()
	reached := m.srv().NumRemotes() + 1
	if reached < meta.QuorumNeeded {
		return fault.New(fault.NoQuorum, "this node reaches %d of the site's %d nodes, itself included, and needs %d",
			reached, meta.Size, meta.QuorumNeeded)
	}
	return nil
}

// Awaited lists what this server waits for before it can use the site's streams; nothing if it can. An error means that
// waiting will not help.
func (m *Member) Awaited(ctx context.Context) ([]string, error) {
	withheld, stamped, err := m.voter.waiting()
	if err != nil {
		return nil, fault.New(fault.CodeOf(err), "%w", err) // a process takes any other cause of its end for a signal
	}

	// A removed server also follows the leader and reports itself healthy, so a majority must have answered the roll call.
	admitted := false
	meta := m.meta()
	followsLeader := stamped && meta.Leader != "" && m.srv().Healthz(&server.HealthzOptions{JSMetaOnly: true}).Error == ""
	if followsLeader {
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

	// The server cannot use the streams yet, so find out why.
	srv := m.srv()
	neighbours, err := m.cfg.Cluster.neighbours(ctx, m.cfg.Name)
	if err != nil {
		return nil, err
	}
	if !srv.Running() { // its successor may have answered, under the same name
		return []string{"this node opens its streams"}, nil
	}
	if err := cmp.Or(followEra(m.cfg, neighbours), checkNeighbours(neighbours, m.cfg.Name, srv.ID())); err != nil {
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

// membershipFile is in the [Config].Dir of a member, and holds a [membershipRecord].
const membershipFile = "member.json"

type membershipRecord struct {
	// Node is the server's name. Its id in each Raft group is a hash of that.
	Node string `json:"node"`
	// Removed are the servers that have left permanently. NATS forgets them after five minutes, and would readmit them
	// with whatever they hold. The members exchange this list at every roll call.
	Removed []string `json:"removed,omitempty"`
}

// membership maintains a member's membershipRecord.
type membership struct {
	cfg  Config
	gone chan struct{} // closed when this server is among the removed

	mu     sync.Mutex
	record membershipRecord
}

// readMembership reads the membership file, or returns a new record if there is none. It refuses a server that has
// changed its name, or was removed.
func readMembership(cfg Config) (*membership, error) {
	m := &membership{cfg: cfg, gone: make(chan struct{}), record: membershipRecord{Node: cfg.Name}}
	file := filepath.Join(cfg.Dir, membershipFile)
	text, err := os.ReadFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		m.record.Removed = slices.Clone(cfg.Cluster.lost)
		return m, nil
	case err != nil:
		return nil, err
	case json.Unmarshal(text, &m.record) != nil:
		return nil, fault.New(fault.Corrupt, "%s does not say which node this is: remove it, and it is recreated", file)
	case slices.Contains(m.record.Removed, m.record.Node):
		return nil, removedError(m.record.Node)
	case m.record.Node != cfg.Name:
		return nil, fault.New(fault.Usage,
			"--node %s: %s is the store of node %q, and a node of a cluster keeps its name: give that name, or an empty --data",
			cfg.Name, cfg.Dir, m.record.Node)
	}
	return m, nil
}

func removedError(node string) error {
	return fault.New(fault.Fenced,
		"node %q was removed from its site for good: to have this machine join again, give it another --node and an empty --data", node)
}

// begin records, before the server first runs, that the folder is a member's.
func (m *membership) begin() error {
	recorded, err := vfs.OS().Exists(filepath.Join(m.cfg.Dir, membershipFile))
	if err != nil {
		return err
	}
	if !recorded {
		if err := m.write(); err != nil {
			return err
		}
	}
	return markClustered(m.cfg) // [checkStartable] has refused the store of a single server
}

func (m *membership) write() error {
	if err := writeRecord(m.cfg, membershipFile, m.record); err != nil {
		return fmt.Errorf("note the members of the cluster: %w", err)
	}
	return nil
}

// removed returns the servers that are known to have left.
func (m *membership) removed() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.record.Removed)
}

// addRemoved records removed servers. If the record cannot be written it still applies, and the next start gets it from
// the other members.
func (m *membership) addRemoved(removed []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, node := range removed {
		if slices.Contains(m.record.Removed, node) {
			continue
		}
		m.record.Removed = append(m.record.Removed, node)
		if err := m.write(); err != nil {
			m.cfg.Log.Warn("a removed node was not recorded", "node", node, "error", err)
		}
		if node == m.record.Node {
			close(m.gone)
		}
	}
}

// clusteredFile is in the [Config].Dir of a store that a clustered server has used.
const clusteredFile = "clustered"

// Clustered reports whether a server's folder ([Config].Dir) has been used in a cluster.
func Clustered(dir string) (bool, error) {
	if marked, err := vfs.OS().Exists(filepath.Join(dir, clusteredFile)); marked || err != nil {
		return marked, err
	}
	// The mark may be lost. Only a clustered server has a meta group, and only a growth runs one without the mark.
	if growing, err := vfs.OS().Exists(filepath.Join(dir, growthFile)); growing || err != nil {
		return false, err
	}
	return vfs.OS().Exists(jsfile.GroupFolder(dir, jsfile.MetaGroup))
}

// markClustered durably records that a store belongs to a clustered server.
func markClustered(cfg Config) error {
	if marked, err := vfs.OS().Exists(filepath.Join(cfg.Dir, clusteredFile)); marked || err != nil {
		return err
	}
	return writeFile(cfg, clusteredFile, nil)
}

// refuseClustered keeps a single server from a member's folder: it would not open the replicated streams, and the other
// members would lack its writes.
func refuseClustered(dir string) error {
	clustered, err := Clustered(dir)
	if clustered {
		return fault.New(fault.Usage, "%s is the store of a node of a cluster, and cannot be used alone: start it with its --cluster-listen and --cluster-join; "+
			"if most nodes are lost for good, see `tidemark cluster rescue --help`", dir)
	}
	return err
}

const keyringSubject = "tidemark.member.keyring"

// Keyring holds the keys that must be the same on all nodes of a site.
type Keyring struct {
	Node  string            `json:"node"`
	Seeds map[string]string `json:"seeds"` // by the key's name
	// InUse is set if others may know these keys, so they must stay. A node that has never joined has only generated its
	// keys.
	InUse bool `json:"in_use"`
	// Given is set if the operator specified one of the keys.
	Given bool `json:"given,omitempty"`
	// Proposed are the seeds that a node has generated because it requires keys for the first time. They are not in use.
	Proposed map[string]string `json:"proposed,omitempty"`
	// Authority is the certificate of the site's authority, in PEM; empty if the node has none.
	Authority string `json:"authority,omitempty"`
}

// Offer sets the keys that this node offers to the other members.
func (m *Member) Offer(own Keyring) { m.offered.Store(&own) }

func (m *Member) keyring(struct{}) *Keyring { return m.offered.Load() }

// SiteKeyring returns the site's keys. Unless some are in use already, every member must have offered its own, so that
// nodes that start together choose from the same offers.
func (m *Member) SiteKeyring(ctx context.Context) (Keyring, error) {
	offers, all, err := gather[*Keyring](ctx, m, keyringSubject, struct{}{})
	if err != nil {
		return Keyring{}, err
	}
	complete := all && len(offers) >= m.meta().Size
	chosen, ok := chooseKeyring(offers, complete)
	if own := m.offered.Load(); ok && own != nil {
		chosen, ok = completeKeyring(chosen, *own, offers, all)
	}
	if !ok {
		return Keyring{}, fault.New(fault.Timeout, "not all nodes have said which keys they have")
	}
	return chosen, nil
}

// chooseKeyring prefers keys that are in use. Otherwise, if the offers are complete, it takes those of the first node
// by name that was given a key, or else of the first node. It returns false if it cannot choose yet. A nil offer comes
// from a node that has made none yet.
func chooseKeyring(offers []*Keyring, complete bool) (Keyring, bool) {
	complete = complete && !slices.Contains(offers, nil)
	offers = byNode(offers)
	if i := slices.IndexFunc(offers, func(k *Keyring) bool { return k.InUse }); i >= 0 {
		return *offers[i], true
	}
	if !complete || len(offers) == 0 {
		return Keyring{}, false
	}
	if i := slices.IndexFunc(offers, func(k *Keyring) bool { return k.Given }); i >= 0 {
		return *offers[i], true
	}
	return *offers[0], true
}

// byNode returns the offers that have been made, in the order of the nodes' names.
func byNode(offers []*Keyring) []*Keyring {
	made := slices.DeleteFunc(slices.Clone(offers), func(k *Keyring) bool { return k == nil })
	return slices.SortedFunc(slices.Values(made), func(a, b *Keyring) int { return cmp.Compare(a.Node, b.Node) })
}

// completeKeyring adds what the chosen keyring lacks because its node requires no keys yet, as when a cluster begins to
// require them node by node. It prefers keys that are in use. Otherwise all connected nodes must have made their offers,
// so that those that start together choose the same. Until then it returns false.
func completeKeyring(chosen, own Keyring, offers []*Keyring, answered bool) (Keyring, bool) {
	seeds := map[string]string{}
	// The first seed that is added under a name stays.
	add := func(more map[string]string) {
		for name, seed := range more {
			seeds[name] = cmp.Or(seeds[name], seed)
		}
	}
	add(chosen.Seeds)
	for _, k := range byNode(offers) {
		if k.InUse {
			add(k.Seeds)
			chosen.Authority = cmp.Or(chosen.Authority, k.Authority)
		}
	}

	inUse := len(seeds)
	for _, k := range append(byNode(offers), &own) {
		add(k.Seeds)
		add(k.Proposed)
	}
	chosen.Seeds = seeds

	addedUnused := len(seeds) > inUse
	ownMayChange := !own.InUse || len(own.Proposed) > 0
	if addedUnused && ownMayChange {
		allOffered := answered && !slices.Contains(offers, nil)
		return chosen, allOffered
	}
	return chosen, true
}
