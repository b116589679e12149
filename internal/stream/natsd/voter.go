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
	// A member that starts calls the roll every startRollEvery. A call that crosses a new route may be lost, so it waits
	// only startRollTime for the answers.
	startRollEvery = 50 * time.Millisecond
	startRollTime  = 500 * time.Millisecond
	// degradedRollEvery is how often stores are stamped while a member is away, and a write depends on each of the others.
	// A copy of a folder that is younger than that is not recognized.
	degradedRollEvery = 500 * time.Millisecond
	// storeAsidePrefix begins the name of a whole store in asideFolder. The doubt and the time follow.
	storeAsidePrefix = "store-"
)

// voter lets a member's JetStream run only while its store may vote: see stamp.go, and voting.go for the rules.
type voter struct {
	cfg  Config
	wake chan struct{} // another member has stamped its store for the first time
	// switching is held while JetStream is started or stopped.
	switching sync.Mutex
	warned    bool // of a stamp that could not be written

	mu       sync.Mutex
	standing standing // its maps and slices are replaced, never changed
	verdict  verdict
	roll     roll  // the last one
	admitted bool  // it has followed a leader, and the others have been told its stamp
	failure  error // why JetStream could not be started
}

// newVoter reads the stamps. A store without Raft logs has no past to lose, and nor has one that has just grown.
func newVoter(cfg Config) (*voter, error) {
	v := &voter{cfg: cfg, wake: make(chan struct{}, 1)}
	v.standing = standing{Witnessed: readWitness(cfg).Stamp, Unproven: true, Aside: storesAside(cfg.Dir)}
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
	v.standing.Withheld = true
	v.standing.stampNote, err = readStamp(cfg)
	return v, err
}

func (v *voter) now() standing {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.standing
}

func (v *voter) change(f func(*standing)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f(&v.standing)
}

// beginEmpty gives a new store its first stamp, so that a restart does not take it for an older one.
func (v *voter) beginEmpty() {
	was := v.now()
	note := stampNote{Stamp: max(stamp(time.Now().UnixMilli()), was.Witnessed+1, was.Stamp+1)}
	if !v.write(note) {
		note.Stamp = 0
	}
	v.change(func(s *standing) { s.stampNote, s.Empty, s.Unproven, s.Restored = note, true, true, nil })
}

// write stores a note, and then tells the witness. A full disk must not keep a node from starting, so it only logs.
func (v *voter) write(note stampNote) (durable bool) {
	err := note.write(v.cfg)
	if durable = err == nil; durable {
		err = writeWitness(v.cfg, note.Stamp)
	}
	if err != nil && !v.warned {
		v.warned = true
		v.cfg.Log.Info("the age of this node's store is not recorded everywhere: an older copy of its data folder may go unnoticed", "error", err)
	}
	return durable
}

// advance stamps the store of a member that follows a leader, and records the stamps of the others.
func (v *voter) advance(all roll, members []string) {
	was := v.now()
	note := stampNote{Restarts: was.Restarts, Seen: map[string]stamp{}, Members: members}
	note.Stamp = max(stamp(time.Now().UnixMilli()), was.Stamp+1, was.Witnessed+1, all.seen(v.cfg.Name)+1)
	if was.Unproven && !was.Empty {
		note.Restarts = append(slices.Clone(was.Restarts[max(0, len(was.Restarts)+1-restartsMax):]), restart{was.Stamp, note.Stamp})
	}
	maps.Copy(note.Seen, was.Seen)
	restored := maps.Clone(was.Restored)
	for _, r := range all {
		if r.Node != v.cfg.Name && r.Stamp != 0 {
			note.Seen[r.Node] = max(note.Seen[r.Node], r.Stamp)
		}
		if restored[r.Node] != r.Stamp { // if it comes back with that folder again, it is older
			delete(restored, r.Node)
		}
	}
	if v.write(note) {
		v.change(func(s *standing) { s.stampNote, s.Unproven, s.Empty, s.Restored = note, false, false, restored })
	}
}

// waiting says why the member does not count as started: nothing if it does. An error is final.
func (v *voter) waiting() (reason string, admitted bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.verdict.doubt != noDoubt && v.verdict.step == withhold {
		reason = "this node does not vote: " + v.verdict.reason
	}
	return reason, v.admitted && !v.standing.Withheld, v.failure
}

// storesAside lists the stores that a member has moved aside.
func storesAside(dir string) (folders []string) {
	entries, _ := os.ReadDir(filepath.Join(dir, asideFolder)) // mostly there is none
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), storeAsidePrefix) {
			folders = append(folders, filepath.Join(dir, asideFolder, e.Name()))
		}
	}
	return folders
}

// startWithheld starts a server, without JetStream if its member withholds that. The option is cleared only meanwhile:
// with it the server tells the others that it is one of them, and checks the health of its streams.
func startWithheld(cfg Config, opts *server.Options, start func()) {
	if cfg.member != nil && cfg.member.voter.now().Withheld {
		opts.JetStream = false
		defer func() { opts.JetStream = true }()
	}
	start()
}

// keepVoting calls the roll and acts on it until ctx ends. The call also tells a member that was cut off of removals.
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
	meta, limit := m.meta(), answerTime
	if meta.Leader == "" && !admitted && reason == "" {
		limit = startRollTime
	}
	asking, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	reports, _ := m.callRoll(asking, rollCall{Streams: reason != ""}) // those who have answered count
	self := report{Node: m.cfg.Name, standing: v.now()}
	all := append(slices.DeleteFunc(roll(reports), func(r report) bool { return r.Node == self.Node }), self)
	if ctx.Err() != nil || slices.Contains(m.removed(), self.Node) {
		return rollEvery
	}
	verdict := all.judge(self)
	err := m.carryOut(ctx, verdict)
	aside := storesAside(m.cfg.Dir)
	v.mu.Lock()
	v.roll, v.verdict, v.failure, v.standing.Aside = all, verdict, err, aside
	started := v.admitted
	v.mu.Unlock()
	switch {
	case err != nil:
		if started && ctx.Err() == nil { // before that, the start fails with it
			m.cfg.Log.Error("this node cannot store streams yet", "error", err)
		}
		return storeLookEvery
	case verdict.doubt != noDoubt:
		return startRollTime
	case verdict.step == vote && meta.Leader != "":
		v.advance(all, slices.Sorted(maps.Keys(meta.Peers)))
		if !admitted {
			_, _ = m.callRoll(ctx, rollCall{Stamped: true}) // who misses it calls the roll soon
			v.mu.Lock()
			v.admitted = true
			v.mu.Unlock()
		}
		if len(all) <= len(meta.Peers) {
			return degradedRollEvery
		}
	case !admitted:
		return startRollEvery
	}
	return rollEvery
}

// carryOut stops or starts JetStream as a verdict says.
func (m *Member) carryOut(ctx context.Context, verdict verdict) error {
	v := m.voter
	if verdict.step == vote && !v.now().Withheld {
		return nil
	}
	v.switching.Lock()
	defer v.switching.Unlock()
	if !v.now().Withheld && verdict.step != restore {
		m.cfg.Log.Error("this node stops voting", "reason", verdict.reason)
		v.change(func(s *standing) { s.Withheld = true })
		if err := m.stopStoring(ctx); err != nil {
			return err
		}
	}
	switch verdict.step {
	case withhold:
		return nil
	case renew:
		if err := m.moveStoreAside(verdict); err != nil {
			return fmt.Errorf("move the NATS store aside: %w", err)
		}
		v.beginEmpty()
	case restore:
		m.cfg.Log.Warn("all nodes run, and no majority of them has a current store: they go on from what they have", "reason", verdict.reason)
		v.change(func(s *standing) { s.Restored = verdict.doubted })
	case vote:
	}
	if v.now().Withheld {
		if err := m.startStoring(); err != nil {
			return err
		}
	}
	v.change(func(s *standing) { s.Withheld = false })
	return nil
}

// moveStoreAside is one rename: after a crash the store is still in doubt, or the node starts empty.
func (m *Member) moveStoreAside(verdict verdict) error {
	name := storeAsidePrefix + string(verdict.doubt) + time.Now().UTC().Format("-20060102T150405.000Z")
	kept := filepath.Join(m.cfg.Dir, asideFolder, name)
	if err := errors.Join(os.MkdirAll(kept, 0o700), syncName(m.cfg.fsync(), filepath.Dir(kept)), syncName(m.cfg.fsync(), m.cfg.Dir)); err != nil {
		return err
	}
	if err := move(m.cfg, storeFolder(m.cfg.Dir), storeFolder(kept)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	m.cfg.Log.Warn("this node has moved its NATS store aside, and copies the streams from the others", "reason", verdict.reason, "kept", kept)
	return nil
}
