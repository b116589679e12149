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
	// mustRestart is closed when the member gives up: see [Member.MustRestart].
	mustRestart chan struct{}
	// routeBegun is signalled when the server begins the handshake of a route.
	routeBegun chan struct{}
	// linkWatch has the servers to which this one has had a route.
	linkWatch linkWatch
	// lastRemovalStep is when any member last took a step of a removal.
	lastRemovalStep atomic.Pointer[time.Time]
}

func (m *Member) srv() *server.Server { return m.server.srv() }

// Member returns nil for a single server.
func (s *Server) Member() *Member { return s.cfg.member }

// startMember starts a NATS server as a member of a cluster. If the member may not vote yet, the server starts with
// JetStream off. startMember does not wait for the other members: see [Member.Awaited].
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

// newMember prepares a cluster member before its server runs. It returns an error if the node's folder, or the servers
// at the other cluster addresses, do not allow it to join. It also marks the folder as a member's, and inspects the
// store to see whether the member may vote at once.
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
	return &Member{
		membership: recorded, key: key, stop: func() {}, voter: voter,
		mustRestart: make(chan struct{}), routeBegun: make(chan struct{}, 1),
	}, err
}

// start connects the member to its running server s, and begins to answer the other members' requests. It also starts
// the goroutines that decide whether this member may vote, watch its disk and its cluster connections, expel removed
// servers, and spread replicas over zones. They run until m.stop is called.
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
	running.Go(func() { m.watchRoutes(background) })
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
	return errors.Join(
		answer(m, rollSubject, m.answerRoll),
		answer(m, compareSubject+jsfile.PeerID(m.cfg.Name), m.answerRoll),
		answer(m, keyringSubject, m.keyring),
	)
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

// gather sends a request to this server and to every cluster member that is connected to it, and returns their answers.
// all is false if some did not reply within replyTimeout.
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
	for len(answers) <= m.srv().NumRemotes() { // one answer for each other server, and this server's own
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

// MustRestart returns a channel that is closed when a member that has served finds that its store is older, or has diverged.
// What the process has read from the streams may then be of another history too, so all of it must start again. Until then,
// the member's new routes stay closed.
func (m *Member) MustRestart() <-chan struct{} { return m.mustRestart }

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

// Awaited returns lines for the operator that say what this server still waits for before it can use the site's
// streams. An empty result means that the server is ready. An error means that waiting will not help.
func (m *Member) Awaited(ctx context.Context) ([]string, error) {
	// withheld says why this server withholds its vote. stamped is true if it votes, and has followed a leader since its
	// start.
	withheld, stamped, err := m.voter.waiting()
	if err != nil {
		// Wrap the error as a fault, because the process takes any other cause of its end for a signal.
		return nil, fault.New(fault.CodeOf(err), "%w", err)
	}

	// Following a leader is not enough, because a removed server does that too, and reports itself healthy. So a majority
	// must also answer a request for their status, whose replies list the removed servers.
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
	// If this server is being restarted, its replacement may have answered above, and would look like a second server
	// with the same name.
	if !srv.Running() {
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

// begin records, before the server first runs, that its folder belongs to a cluster member: it writes the membership
// file if that is missing, and marks the folder as clustered.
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
	// The folder cannot be a single server's, because [checkStartable] would have refused it.
	return markClustered(m.cfg)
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

// addRemoved records the names of servers that were permanently removed from the cluster. If this server is among them,
// it closes m.gone. If the file cannot be written, the list still applies in memory, and after a restart the other
// members supply it again.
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
	// The marker file may have been lost, so look for the cluster's Raft group, which only a clustered server has. But a
	// single server that is still being converted into a cluster has that group too, and does not count yet.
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

// refuseClustered returns an error if a folder belongs to a cluster member, so that no single server starts on it. A
// single server would not open the replicated streams, and the other members would lack its writes.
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

// SiteKeyring asks all cluster members for their keys, and returns the set that the whole site should use. Keys that a
// member already uses win. If there are none, every member must have answered with its newly generated keys, so that
// nodes that start together choose the same set. Until then SiteKeyring returns a timeout error.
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

// chooseKeyring picks the site's keys from the sets that the nodes have offered, and returns false if it cannot choose
// yet. A nil offer comes from a node that has no keys to offer yet. complete says whether all nodes have replied.
//
// A set that is already in use wins. Otherwise all nodes must have made an offer, so that each node makes the same
// choice. The choice is then the first node, by name, that has a key from the operator, or else simply the first node.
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

// completeKeyring adds to the chosen set of keys those that it lacks, taking them from the other nodes' offers and from
// own, this node's offer. Keys are lacking if the chosen set comes from a node that does not require them yet, as when
// a cluster turns on authentication node by node. Keys that are in use take priority.
//
// The bool is false if the result is not final yet. That is so if unused keys were added, this node may still change
// its keys, and not every connected node has made an offer. Nodes that start together could then choose differently.
// answered says whether all connected nodes have replied.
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
