package natsd

import (
	"context"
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
)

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

// newVoter reads the stamps. A store without Raft logs has no history to lose, and nor has one that has just grown.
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
	record.Stamp = max(stamp(time.Now().UnixMilli()), was.Stamp+1, was.External+1, all.seen(v.cfg.Name)+1)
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

// waiting returns why the member does not count as started; empty if it does. An error is final.
func (v *voter) waiting() (reason string, admitted bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.decision.doubt != noDoubt && v.decision.step == withhold {
		reason = "this node does not vote: " + v.decision.reason
	}
	return reason, v.admitted && !v.status.Withheld, v.failure
}

// quarantinedStores lists the stores that a member has quarantined.
func quarantinedStores(dir string) (folders []string) {
	entries, _ := os.ReadDir(filepath.Join(dir, quarantineFolder)) // mostly there is none
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), quarantinedStorePrefix) {
			folders = append(folders, filepath.Join(dir, quarantineFolder, e.Name()))
		}
	}
	return folders
}

// startWithheld starts a server, without JetStream if its member withholds that. The option is cleared only during the
// start: with it the server announces itself to the others as a JetStream peer, and checks the health of its streams.
func startWithheld(cfg Config, opts *server.Options, start func()) {
	if cfg.member != nil && cfg.member.voter.currentStatus().Withheld {
		opts.JetStream = false
		defer func() { opts.JetStream = true }()
	}
	start()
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

// reviewVote takes one step, and returns when the next is due.
func (m *Member) reviewVote(ctx context.Context) time.Duration {
	v := m.voter
	reason, admitted, _ := v.waiting()
	meta, limit := m.meta(), replyTimeout
	if meta.Leader == "" && !admitted && reason == "" {
		limit = startRollTimeout
	}
	asking, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	reports, _ := m.callRoll(asking, rollCall{Streams: reason != ""}) // the replies that did arrive count
	self := report{Node: m.cfg.Name, storeStatus: v.currentStatus()}
	all := append(slices.DeleteFunc(roll(reports), func(r report) bool { return r.Node == self.Node }), self)
	if ctx.Err() != nil || slices.Contains(m.removed(), self.Node) {
		return rollInterval
	}
	decision := all.decide(self)
	err := m.carryOut(ctx, decision)
	moved := quarantinedStores(m.cfg.Dir)
	v.mu.Lock()
	v.roll, v.decision, v.failure, v.status.Quarantined = all, decision, err, moved
	started := v.admitted
	v.mu.Unlock()
	switch {
	case err != nil:
		if started && ctx.Err() == nil { // before that, the start fails with it
			m.cfg.Log.Error("this node cannot store streams yet", "error", err)
		}
		return storeCheckInterval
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
			return fmt.Errorf("move the NATS store aside: %w", err)
		}
		v.beginEmpty()
	case restore:
		m.cfg.Log.Warn("all nodes run, and no majority of them has a current store: they go on from what they have", "reason", decision.reason)
		v.change(func(s *storeStatus) { s.Restored = decision.doubted })
	case vote:
	}
	if v.currentStatus().Withheld {
		if err := m.startJetStream(); err != nil {
			return err
		}
	}
	v.change(func(s *storeStatus) { s.Withheld = false })
	return nil
}

// quarantineStore is one rename: after a crash the store is still in doubt, or the node starts empty.
func (m *Member) quarantineStore(decision decision) error {
	name := quarantinedStorePrefix + string(decision.doubt) + time.Now().UTC().Format("-20060102T150405.000Z")
	kept := filepath.Join(m.cfg.Dir, quarantineFolder, name)
	if err := errors.Join(os.MkdirAll(kept, 0o700), syncName(m.cfg.fsync(), filepath.Dir(kept)), syncName(m.cfg.fsync(), m.cfg.Dir)); err != nil {
		return err
	}
	if err := move(m.cfg, storeFolder(m.cfg.Dir), storeFolder(kept)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	m.cfg.Log.Warn("this node has moved its NATS store aside, and copies the streams from the others", "reason", decision.reason, "kept", kept)
	return nil
}
