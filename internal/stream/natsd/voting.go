package natsd

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/fault"
)

// Raft assumes that a server never forgets what it has acknowledged. A server that starts from an older copy of its
// folder breaks that assumption, and its vote can elect a leader that lacks acknowledged writes. So each member stamps
// its store while it follows a leader, and the newest stamp is also kept in two other places: by the other members, and
// in a file outside the data folder. A stamp is durable in the store before either gets it, so only an older folder
// ever has an earlier stamp.
const (
	stampFile   = "stamp.json" // in Config.Dir: a stampRecord
	restartsMax = 16
)

// stamp is a time in Unix milliseconds that never goes back in one store. No decision compares the stamps of two nodes.
type stamp int64

func (s stamp) String() string { return time.UnixMilli(int64(s)).UTC().Format(time.RFC3339) }

// restart holds the stamp that a store had when it was opened, and the next one. The store never had a stamp in
// between.
type restart struct {
	From stamp `json:"from"`
	To   stamp `json:"to"`
}

// stampRecord holds a store's own stamps, and those that it has seen of the other members.
type stampRecord struct {
	Stamp    stamp            `json:"stamp"`
	Restarts []restart        `json:"restarts,omitempty"`
	Seen     map[string]stamp `json:"seen,omitempty"`    // by node
	Members  []string         `json:"members,omitempty"` // the [peerID] of each other server
}

// skips reports whether s falls between the two stamps of a restart. This store never had such a stamp, so it is an
// older copy of the store that did.
func (rec stampRecord) skips(s stamp) bool {
	return slices.ContainsFunc(rec.Restarts, func(r restart) bool { return r.From < s && s < r.To })
}

// readStamp reads the store's stamp file. It returns the zero record if there is none, as in stores of releases up to
// 0.2.0.
func readStamp(cfg Config) (record stampRecord, err error) {
	file := filepath.Join(cfg.Dir, stampFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return record, nil
	}
	if err == nil && json.Unmarshal(text, &record) != nil {
		return record, fault.New(fault.Corrupt, "%s is damaged: remove it, and this node copies the streams from the others", file)
	}
	return record, err
}

func (rec stampRecord) write(cfg Config) error {
	text, err := json.Marshal(rec)
	if err != nil {
		return err
	}
	return writeDurably(cfg, stampFile, append(text, '\n'))
}

// externalStamp is the content of [Cluster].ExternalStamp.
type externalStamp struct {
	Site  string `json:"site"`
	Node  string `json:"node"`
	Stamp stamp  `json:"stamp"`
	Era   era    `json:"era,omitzero"` // in which the node was a member
}

// readExternalStamp returns zero if the file has no stamp of this node. It is optional, so that is no error.
func readExternalStamp(cfg Config) externalStamp {
	var record externalStamp
	text, err := os.ReadFile(cfg.Cluster.ExternalStamp)
	if err != nil || json.Unmarshal(text, &record) != nil || record.Site != cfg.Cluster.Name || record.Node != cfg.Name {
		return externalStamp{}
	}
	return record
}

// grownSince reports whether a node has been a member of a cluster since the rescue that began an era.
func grownSince(cfg Config, e era) bool { return readExternalStamp(cfg).Era == e }

// writeExternalStamp does not sync: a file that is older or torn after a power cut only detects less.
func writeExternalStamp(cfg Config, s stamp) error {
	text, err := json.Marshal(externalStamp{Site: cfg.Cluster.Name, Node: cfg.Name, Stamp: s, Era: cfg.Cluster.era})
	if err != nil || cfg.Cluster.ExternalStamp == "" {
		return err
	}
	draft := cfg.Cluster.ExternalStamp + ".new"
	if err := os.WriteFile(draft, append(text, '\n'), 0o600); err != nil {
		return err
	}
	return os.Rename(draft, cfg.Cluster.ExternalStamp)
}

// storeStatus is a member's report on its store. Releases up to 0.2.0 send none.
type storeStatus struct {
	stampRecord
	// External is the stamp that the file outside the data folder had at the start.
	External stamp `json:"witnessed,omitempty"`
	// Heard holds the newest stamps that any member has remembered in a roll call. That member may be away since,
	// opening its streams.
	Heard map[string]stamp `json:"heard,omitempty"`
	// Withheld is set while the server runs without JetStream, and so neither votes nor stores.
	Withheld bool `json:"withheld,omitempty"`
	// Unproven is set until the member has stamped its store after its start.
	Unproven bool `json:"unproven,omitempty"`
	// Empty is set if the member began without streams, and has not followed a leader yet.
	Empty bool `json:"empty,omitempty"`
	// Restored are the nodes, this one included, that resumed voting together although in doubt, and their stamps at that
	// time.
	Restored map[string]stamp `json:"restored,omitempty"`
	// Quarantined are the folders of the stores that the member has quarantined.
	Quarantined []string `json:"aside,omitempty"`
}

// doubt is why a store must not vote.
type doubt string

const (
	noDoubt doubt = ""
	// older: the node has run since its folder was copied.
	older doubt = "older"
	// diverged: another node has voted with an older folder meanwhile, so this store may hold entries that it considers
	// committed and the others lack. NATS never repairs that: the server lags forever, or serves them.
	diverged doubt = "diverged"
)

// roll is the reports of all members that answer.
type roll []report

// doubt returns whether and why the store of r's member must not vote, and a text for the operator.
func (all roll) doubt(r report) (doubt, string) {
	if r.Empty || all.restores(r) {
		return noDoubt, ""
	}
	if later := max(r.External, all.seen(r.Node), all.heard(r.Node)); later > r.Stamp && r.Unproven {
		return older, fmt.Sprintf("its data folder is an older copy: the node has run until %v", later)
	}
	for _, o := range all {
		if o.skips(r.Seen[o.Node]) {
			return diverged, fmt.Sprintf("node %s came back with an older data folder while it was away, so its streams may have diverged", o.Node)
		}
	}
	return noDoubt, ""
}

// restores reports whether a member has decided that r's store votes although it is in doubt.
func (all roll) restores(r report) bool {
	return slices.ContainsFunc(all, func(o report) bool { s, ok := o.Restored[r.Node]; return ok && s == r.Stamp })
}

// seen returns the newest stamp of a node that another one remembers.
func (all roll) seen(node string) (newest stamp) {
	for _, r := range all {
		newest = max(newest, r.Seen[node])
	}
	return newest
}

// heard is [roll.seen] for the members that have taken part in earlier roll calls.
func (all roll) heard(node string) (newest stamp) {
	for _, r := range all {
		newest = max(newest, r.Heard[node])
	}
	return newest
}

// step is what a member does with its store.
type step int

const (
	withhold step = iota // it runs without JetStream
	vote
	renew   // it quarantines the store and starts empty: NATS counts an empty server's vote only if all have voted
	restore // it votes although it is in doubt, because no better majority exists
)

// decision is a step with its reasons. doubted holds the stamps of the nodes that are in doubt. With the step vote, that
// is at most this node, if a member has decided to restore it.
type decision struct {
	step    step
	doubt   doubt
	reason  string
	doubted map[string]stamp
}

// decide returns what the member self does with its store. A store without doubt votes. One in doubt is renewed if the
// others have a leader and a quorum without it. If all members have replied and too few are healthy, it votes anyway,
// unless it is outdated. Otherwise it withholds its vote, the zero step.
func (all roll) decide(self report) decision {
	var result decision
	if result.doubt, result.reason = all.doubt(self); result.doubt == noDoubt {
		if self.Withheld && !self.Empty && len(all) < 2 { // no other member has replied that could reveal an older copy
			return result
		}
		if result.step = vote; all.restores(self) { // it must remember that: its next roll calls may reach no other member
			result.doubted = map[string]stamp{self.Node: self.Stamp}
		}
		return result
	}
	result.doubted = map[string]stamp{}
	healthy, storing, led, size := 0, 0, false, max(Replicas, len(self.Members)+1)
	for _, r := range all {
		if d, _ := all.doubt(r); d != noDoubt {
			result.doubted[r.Node] = r.Stamp
		} else if r.Stamp == 0 || len(r.Members) > 0 { // otherwise it has never followed a leader, and its vote does not count
			healthy, storing = healthy+1, storing+oneIf(!r.Withheld)
			if r.Leader {
				led, size = true, len(r.Peers)+1
			}
		}
	}
	switch quorum, outdated := size/2+1, all.outdated(); {
	case led && storing >= quorum:
		result.step = renew
	case healthy >= quorum:
		result.reason += "; it votes again when the other nodes have elected a leader"
	case !all.complete(self):
		result.reason += "; it votes again when a majority of the other nodes runs without it, or all nodes run"
	case slices.Contains(outdated, self.Node):
		result.step = renew
	default:
		result.step = restore
		maps.DeleteFunc(result.doubted, func(node string, _ stamp) bool { return slices.Contains(outdated, node) })
	}
	return result
}

// outdated returns the nodes with an older folder of which another node has seen a later stamp. That other node has a
// newer store, even if it was restored too. It returns none if renewing them all could lose every replica of a stream.
func (all roll) outdated() (nodes []string) {
	for _, r := range all {
		if d, _ := all.doubt(r); d == older && all.seen(r.Node) > r.Stamp {
			nodes = append(nodes, r.Node)
		}
	}
	if len(nodes) >= Replicas {
		return nil
	}
	return nodes
}

// complete reports whether all members of a store's cluster have answered.
func (all roll) complete(self report) bool {
	var accounted []string
	for _, r := range all {
		accounted = append(append(accounted, r.Node), r.Removed...)
	}
	missing := slices.ContainsFunc(self.Members, func(id string) bool {
		return !slices.ContainsFunc(accounted, func(node string) bool { return peerID(node) == id })
	})
	return !missing && len(all) >= Replicas
}

const (
	// A starting member calls the roll every startRollInterval. A call that crosses a new route may be lost, so it waits
	// only startRollTimeout for the replies.
	startRollInterval = 50 * time.Millisecond
	startRollTimeout  = 500 * time.Millisecond
	// degradedRollInterval is how often stores are stamped while a member is down, and a write depends on each of the
	// others. A copy of a folder that is more recent than that is not detected.
	degradedRollInterval = 500 * time.Millisecond
	// quarantinedStorePrefix begins the name of a whole store in quarantineFolder. The doubt and the time follow.
	quarantinedStorePrefix = "store-"
)

// voter lets a member's JetStream run only while its store may vote. [roll.decide] has the rules.
type voter struct {
	cfg  Config
	wake chan struct{} // another member has stamped its store for the first time
	// switching is held while JetStream is started or stopped.
	switching sync.Mutex
	warned    bool // about a stamp that could not be written

	mu       sync.Mutex
	status   storeStatus // its maps and slices are replaced, never changed
	decision decision
	roll     roll  // the last one
	admitted bool  // it has followed a leader, and has sent its stamp to the others
	failure  error // why JetStream could not be started
}

// newVoter reads the stamps, and withholds the vote until a roll call. A store without Raft logs, or one that has just
// grown, has no Raft history to lose: it gets a first stamp, and votes at once.
func newVoter(cfg Config) (*voter, error) {
	v := &voter{cfg: cfg, wake: make(chan struct{}, 1)}
	v.status = storeStatus{External: readExternalStamp(cfg).Stamp, Unproven: true, Quarantined: quarantinedStores(cfg.Dir)}
	voted, err := exists(filepath.Join(storeFolder(cfg.Dir), systemAccount, "_js_"))
	if err != nil {
		return nil, err
	}
	g, err := readGrowth(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if !voted || g.Stage == stageRaised {
		v.beginEmpty()
		return v, nil
	}
	v.status.Withheld = true
	v.status.stampRecord, err = readStamp(cfg)
	return v, err
}

func (v *voter) currentStatus() storeStatus {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.status
}

func (v *voter) change(f func(*storeStatus)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f(&v.status)
}

// hear records the stamps that a member remembers.
func (v *voter) hear(seen map[string]stamp) {
	v.change(func(s *storeStatus) {
		heard := map[string]stamp{}
		maps.Copy(heard, s.Heard)
		for node, at := range seen {
			heard[node] = max(heard[node], at)
		}
		s.Heard = heard
	})
}

// beginEmpty gives a new store its first stamp, so that a restart does not take it for an older one.
func (v *voter) beginEmpty() {
	was := v.currentStatus()
	record := stampRecord{Stamp: max(stamp(time.Now().UnixMilli()), was.External+1, was.Stamp+1)}
	if !v.write(record) {
		record.Stamp = 0
	}
	v.change(func(s *storeStatus) { s.stampRecord, s.Empty, s.Unproven, s.Restored = record, true, true, nil })
}

// write stores a record, and then the external stamp. A full disk must not keep a node from starting, so errors are
// only logged.
func (v *voter) write(record stampRecord) (durable bool) {
	err := record.write(v.cfg)
	if durable = err == nil; durable {
		err = writeExternalStamp(v.cfg, record.Stamp)
	}
	if err != nil && !v.warned {
		v.warned = true
		v.cfg.Log.Info("the age of this node's store is not recorded everywhere: an older copy of its data folder may go unnoticed", "error", err)
	}
	return durable
}

// advance stamps the store of a member that follows a leader, and records the stamps of the others.
func (v *voter) advance(all roll, members []string) {
	was := v.currentStatus()
	record := stampRecord{Restarts: was.Restarts, Seen: map[string]stamp{}, Members: members}
	record.Stamp = max(stamp(time.Now().UnixMilli()), was.Stamp+1, was.External+1, all.seen(v.cfg.Name)+1, all.heard(v.cfg.Name)+1)
	if was.Unproven && !was.Empty {
		record.Restarts = append(slices.Clone(was.Restarts[max(0, len(was.Restarts)+1-restartsMax):]), restart{was.Stamp, record.Stamp})
	}
	maps.Copy(record.Seen, was.Seen)
	restored := maps.Clone(was.Restored)
	for _, r := range all {
		if r.Node != v.cfg.Name && r.Stamp != 0 {
			record.Seen[r.Node] = max(record.Seen[r.Node], r.Stamp)
		}
		if restored[r.Node] != r.Stamp { // if it comes back with that folder again, it is older
			delete(restored, r.Node)
		}
	}
	if v.write(record) {
		v.change(func(s *storeStatus) { s.stampRecord, s.Unproven, s.Empty, s.Restored = record, false, false, restored })
	}
}

// waiting returns why the member withholds its vote, if its store is in doubt; whether it is admitted and voting; and
// the error of the last attempt to carry out a decision, which fails a start.
func (v *voter) waiting() (reason string, admitted bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.decision.doubt != noDoubt && v.decision.step == withhold {
		reason = "this node does not vote: " + v.decision.reason
	}
	return reason, v.admitted && !v.status.Withheld, v.failure
}

func (v *voter) wasAdmitted() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.admitted
}

// quarantinedStores lists the stores that a member has quarantined.
func quarantinedStores(dir string) (folders []string) {
	entries, _ := os.ReadDir(filepath.Join(dir, quarantineFolder)) // usually there is no such folder
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), quarantinedStorePrefix) {
			folders = append(folders, filepath.Join(dir, quarantineFolder, e.Name()))
		}
	}
	return folders
}

// startServer starts a server, with JetStream off if the member withholds its vote. The option is cleared only during
// the start: with it the server announces itself to the others as a JetStream peer. Such a server needs no disk.
func startServer(srv *server.Server, cfg Config, opts *server.Options) error {
	if !cfg.withheld {
		return openPinned(srv, cfg, srv.Start)
	}
	srv.SetLoggerV2(newServerLog(cfg), false, false, false)
	opts.JetStream = false
	srv.Start()
	opts.JetStream = true
	return nil
}

// keepVoting calls the roll and acts on the result until ctx ends. The call also brings removals to a member that was
// partitioned.
func (m *Member) keepVoting(ctx context.Context) {
	for ctx.Err() == nil {
		wait := m.reviewVote(ctx)
		select {
		case <-time.After(wait):
		case <-m.voter.wake:
		case <-ctx.Done():
		}
	}
}

// reviewVote calls the roll, carries out the resulting decision, and stamps the store if the member follows a leader.
// It returns the delay until the next review.
func (m *Member) reviewVote(ctx context.Context) time.Duration {
	v := m.voter
	reason, admitted, _ := v.waiting()
	meta, limit := m.meta(), replyTimeout
	if meta.Leader == "" && !admitted && reason == "" {
		limit = startRollTimeout
	}
	rollCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	reports, _ := m.callRoll(rollCtx, rollCall{Streams: reason != ""}) // the replies that did arrive count
	self := report{Node: m.cfg.Name, storeStatus: v.currentStatus()}
	all := append(slices.DeleteFunc(roll(reports), func(r report) bool { return r.Node == self.Node }), self)
	if ctx.Err() != nil || slices.Contains(m.removed(), self.Node) {
		return rollInterval
	}
	decision := all.decide(self)
	err := m.carryOut(ctx, decision)
	quarantined := quarantinedStores(m.cfg.Dir)
	v.mu.Lock()
	v.roll, v.decision, v.failure, v.status.Quarantined = all, decision, err, quarantined
	started := v.admitted
	v.mu.Unlock()
	switch {
	case err != nil:
		if started && ctx.Err() == nil { // before admission, Awaited returns the error
			m.cfg.Log.Error("this node cannot store streams yet", "error", err)
		}
		return reviveDelay
	case decision.doubt != noDoubt:
		return startRollTimeout
	case decision.step == vote && meta.Leader != "":
		v.advance(all, slices.Sorted(maps.Keys(meta.Peers)))
		if !admitted {
			_, _ = m.callRoll(ctx, rollCall{Stamped: true}) // a member that misses this calls the roll soon
			v.mu.Lock()
			v.admitted = true
			v.mu.Unlock()
		}
		if len(all) <= len(meta.Peers) {
			return degradedRollInterval
		}
	case !admitted:
		return startRollInterval
	}
	return rollInterval
}

// carryOut stops or starts JetStream according to a decision.
func (m *Member) carryOut(ctx context.Context, decision decision) error {
	v := m.voter
	if decision.step == vote && !v.currentStatus().Withheld {
		return nil
	}
	v.switching.Lock()
	defer v.switching.Unlock()
	if !v.currentStatus().Withheld && decision.step != restore {
		m.cfg.Log.Error("this node stops voting", "reason", decision.reason)
		v.change(func(s *storeStatus) { s.Withheld = true })
		if err := m.stopJetStream(ctx); err != nil {
			return err
		}
	}
	switch decision.step {
	case withhold:
		return nil
	case renew:
		if err := m.quarantineStore(decision); err != nil {
			return fmt.Errorf("quarantine the NATS store: %w", err)
		}
		v.beginEmpty()
	case restore:
		m.cfg.Log.Warn("all nodes run, and no majority of them has a current store: they go on from what they have", "reason", decision.reason)
		v.change(func(s *storeStatus) { s.Restored = decision.doubted })
	case vote:
		restored := map[string]stamp{}
		maps.Copy(restored, v.currentStatus().Restored)
		maps.Copy(restored, decision.doubted)
		v.change(func(s *storeStatus) { s.Restored = restored })
	}
	if v.currentStatus().Withheld {
		if err := m.startJetStream(ctx); err != nil {
			return err
		}
	}
	v.change(func(s *storeStatus) { s.Withheld = false })
	return nil
}

// quarantineStore moves the store into quarantineFolder in one rename: after a crash the store is still in doubt, or
// the node starts empty.
func (m *Member) quarantineStore(decision decision) error {
	name := quarantinedStorePrefix + string(decision.doubt) + time.Now().UTC().Format("-20060102T150405.000Z")
	kept := filepath.Join(m.cfg.Dir, quarantineFolder, name)
	if err := errors.Join(os.MkdirAll(kept, 0o700), syncName(m.cfg.fsync(), filepath.Dir(kept)), syncName(m.cfg.fsync(), m.cfg.Dir)); err != nil {
		return err
	}
	if err := move(m.cfg, storeFolder(m.cfg.Dir), storeFolder(kept)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	m.cfg.Log.Warn("this node has quarantined its NATS store, and copies the streams from the others", "reason", decision.reason, "kept", kept)
	return nil
}

// DivergedStores reads the stores that a member has quarantined because the site continued without some of their
// messages. Its value is the [Config].Dir of that member.
type DivergedStores string

func isDiverged(folder string) bool {
	return strings.HasPrefix(filepath.Base(folder), quarantinedStorePrefix+string(diverged))
}

// holding returns the stores that have a stream, oldest first.
func (dir DivergedStores) holding(stream string) []string {
	return slices.DeleteFunc(quarantinedStores(string(dir)), func(store string) bool {
		there, _ := exists(filepath.Join(streamsFolder(store), stream)) // an unreadable store is skipped
		return !isDiverged(store) || !there
	})
}

// Has reports whether one of the stores has a stream.
func (dir DivergedStores) Has(stream string) bool { return len(dir.holding(stream)) > 0 }

// Read calls f with the messages of a stream from a sequence on, one store after the other, so a sequence may repeat.
func (dir DivergedStores) Read(stream string, from uint64, f func(sequence uint64, data []byte) error) error {
	for _, store := range dir.holding(stream) {
		if err := readBlocks(store, stream, from, f); err != nil {
			return err
		}
		logs, err := raftLogs(store)
		if err == nil && logs[stream] != "" { // after a kill the newest messages are only there
			err = readRaftLog(logs[stream], func(p proposal) error {
				if p.after+1 < from {
					return nil
				}
				return f(p.after+1, p.data)
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func readBlocks(store, stream string, from uint64, f func(sequence uint64, data []byte) error) error {
	files := &blockFiles{dir: filepath.Join(streamsFolder(store), stream, blocksFolder)}
	numbers, err := files.list()
	if err != nil {
		return err
	}
	slices.Sort(numbers)
	for _, n := range numbers {
		block, err := os.ReadFile(files.path(n))
		if err != nil {
			return err
		}
		if err := readRecords(block[:validBytes(stream, n, block)], from, f); err != nil {
			return err
		}
	}
	return nil
}

// readRecords calls f with the messages in a series of valid records.
func readRecords(records []byte, from uint64, f func(sequence uint64, data []byte) error) error {
	for ; len(records) > 0; records = records[recordLength(records):] {
		sequence := binary.LittleEndian.Uint64(records[4:])
		data := records[recordHeader+int(binary.LittleEndian.Uint16(records[20:])) : recordLength(records)-checksumBytes]
		if binary.LittleEndian.Uint32(records)&headersFlag != 0 {
			data = data[min(len(data), 4+int(binary.LittleEndian.Uint32(data))):]
		}
		if sequence >= from && sequence&recordUnused == 0 {
			if err := f(sequence, data); err != nil {
				return err
			}
		}
	}
	return nil
}
