package natsd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

const (
	// A starting member calls the roll every startRollInterval. A call that crosses a new route may be lost, so it waits
	// only startRollTimeout for the replies.
	startRollInterval = 50 * time.Millisecond
	startRollTimeout  = 500 * time.Millisecond
	// degradedRollInterval is how often stores are stamped while a member is down, and a write depends on each of the
	// others. A copy of a folder that is more recent than that is not detected.
	degradedRollInterval = 500 * time.Millisecond
)

// voter lets a member's JetStream run only while its store may vote. [roll.decide] has the rules.
type voter struct {
	cfg  Config
	wake chan struct{} // see reviewSoon
	// switching is held while JetStream is started or stopped.
	switching sync.Mutex
	warned    bool // about a stamp that could not be written
	stamps    rewriter

	mu          sync.Mutex
	status      storeStatus    // its maps and slices are replaced, never changed
	ends, goals jsfile.LogEnds // replaced, never changed; ends is never nil
	decision    decision
	roll        roll  // the last one
	admitted    bool  // it has followed a leader, and has sent its stamp to the others
	failure     error // why JetStream could not be started
}

// newVoter returns the voter that decides whether a starting member may take part in Raft elections. It inspects the
// store, and reads the stamps by which an older copy of the store is detected. Normally the member then withholds its
// vote until it has compared its status with the other members. A store without Raft logs, or one just converted from a
// single server's, has no Raft history to lose, and votes at once.
func newVoter(cfg Config) (*voter, error) {
	v := &voter{cfg: cfg, wake: make(chan struct{}, 1)}
	v.status = storeStatus{External: readExternalStamp(cfg).Stamp, Unproven: true, Quarantined: quarantinedStores(cfg.Dir)}
	// The argument true asks for the thorough inspection.
	found, err := inspectStore(cfg, true)
	if err != nil {
		return nil, err
	}
	voted, err := vfs.OS().Exists(jsfile.RaftFolder(cfg.Dir))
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
	v.withhold(found)
	v.status.stampRecord, err = readStamp(cfg)
	return v, err
}

// withhold records that the member runs without JetStream, and so does not vote. It keeps what the inspection of the
// store has found: the lost records, and how far each Raft log reaches.
func (v *voter) withhold(found jsfile.Inspection) {
	if found.Damage != "" {
		v.cfg.Log.Error("the NATS store of this node is damaged", "damage", found.Damage)
	}
	v.change(func(s *storeStatus) {
		s.Withheld = true
		s.LostRecords = found.LostRecords
		v.ends = found.Ends
	})
}

// reviewSoon makes the member ask the others for their status at once, and review whether it may vote, instead of
// waiting for the next interval.
func (v *voter) reviewSoon() {
	wait.Wake(v.wake)
}

func (v *voter) logEnds() jsfile.LogEnds {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.ends
}

// report returns this member's own status, including the fields that are never sent to other members.
func (v *voter) report() report {
	v.mu.Lock()
	defer v.mu.Unlock()
	return report{Node: v.cfg.Name, Logs: v.ends, storeStatus: v.status, goals: v.goals, data: filepath.Dir(v.cfg.Dir)}
}

func (v *voter) currentStatus() storeStatus {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.status
}

// change calls f with the status, under the lock.
func (v *voter) change(f func(*storeStatus)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f(&v.status)
}

// hear merges another member's list of the latest stamps, by node, into this member's status. A stamp is the time that
// a node keeps advancing in its store. The newest stamp of each node is kept, in memory only.
//
// A stamp of this member that is later than its store's shows that its machine was reverted, together with its memory.
func (v *voter) hear(seen map[string]stamp) {
	v.change(func(s *storeStatus) {
		heard := map[string]stamp{}
		maps.Copy(heard, s.Heard)
		for node, at := range seen {
			heard[node] = max(heard[node], at)
		}
		s.Heard = heard
		if heard[v.cfg.Name] > s.Stamp {
			s.Unproven = true
		}
	})
}

// hearGaps adds the gaps that a member reports to those that this member knows. They are stored with the next stamp.
func (v *voter) hearGaps(from report) {
	v.change(func(s *storeStatus) {
		heard := map[string]gaps{}
		maps.Copy(heard, s.HeardGaps)
		for node, more := range from.HeardGaps {
			heard[node] = heard[node].with(more)
		}
		heard[from.Node] = heard[from.Node].with(from.Gaps)
		s.HeardGaps = heard
	})
}

// beginEmpty resets the member's status for a new, empty store, and writes that store's first stamp. The stamp is a
// time later than any that this node is known to have had. Without it, a restart would mistake the new store for an
// older copy of the previous one.
func (v *voter) beginEmpty() {
	was := v.currentStatus()
	record := stampRecord{Stamp: max(stamp(time.Now().UnixMilli()), was.External+1, was.Stamp+1)}
	if !v.write(record) {
		record.Stamp = 0
	}
	_ = os.Remove(filepath.Join(v.cfg.Dir, logEndsFile)) // if this fails, the next sample overwrites the file
	v.change(func(s *storeStatus) {
		s.stampRecord = record
		s.Empty = true
		s.Unproven = true
		s.Restored = nil
		s.LostRecords = jsfile.LostRecords{}
		v.ends = jsfile.LogEnds{}
	})
}

// write stores the stamp record in the data folder, and then copies the stamp to the file outside that folder. It
// reports whether the record in the data folder is durable. A full disk must not keep a node from starting, so errors
// are only logged, once.
func (v *voter) write(record stampRecord) (durable bool) {
	text, err := json.Marshal(record)
	err = errors.Join(err, os.MkdirAll(v.cfg.Dir, 0o700))
	if err == nil {
		err = v.stamps.write(v.cfg.fs(), filepath.Join(v.cfg.Dir, stampFile), append(text, '\n'))
	}
	durable = err == nil
	if durable { // the external stamp must never be ahead of the store's
		err = writeExternalStamp(v.cfg, record.Stamp)
	}

	if err != nil && !v.warned {
		v.warned = true
		v.cfg.Log.Info("the age of this node's store is not recorded everywhere: an older copy of its data folder may go unnoticed",
			"error", err)
	}
	return durable
}

// advance writes a new stamp into the store of a member that follows a leader. The stamp is a time that only grows, so
// that an older copy of the store can be recognized later. With the stamp, advance stores the other members' stamps and
// the peer ids of the other servers. The parameter all has the members' reports, and members has those ids.
//
// asked is when the roll call began. A later time could be that of a machine which was reverted since, and would hide that.
func (v *voter) advance(all roll, members []string, asked time.Time) {
	was := v.report()
	record := stampRecord{Seen: map[string]stamp{}, Members: members}
	// The new stamp is later than every one that is known of this node, even if its clock has gone back.
	newestKnown := max(was.Stamp, was.External, all.seen(v.cfg.Name), all.heard(v.cfg.Name))
	record.Stamp = max(stamp(asked.UnixMilli()), newestKnown+1)
	record.HeardGaps = all.gapsToKeep(was, record.Stamp)
	record.Gaps = record.HeardGaps[v.cfg.Name]

	maps.Copy(record.Seen, was.Seen)
	restored := maps.Clone(was.Restored)
	for _, r := range all {
		if r.Node != v.cfg.Name && r.Stamp != 0 {
			record.Seen[r.Node] = max(record.Seen[r.Node], r.Stamp)
		}
		// restored lists the suspect stores that were allowed to vote. Once such a store has a new stamp, the permission
		// ends: if the node came back with the same old folder again, that would be an older copy once more.
		if restored[r.Node] != r.Stamp {
			delete(restored, r.Node)
		}
	}

	if v.write(record) {
		v.change(func(s *storeStatus) {
			s.stampRecord = record
			s.Unproven = false
			s.Empty = false
			s.Restored = restored
		})
	}
}

// stampAtStop stamps the store of a member whose server has stopped. A copy from the last moments of the run is then older too.
func (v *voter) stampAtStop() {
	if last := v.currentStatus(); !last.Unproven && !last.Withheld {
		last.Stamp++
		v.write(last.stampRecord)
	}
}

// waiting returns the member's voting state. reason tells the operator why the member withholds its vote; it is empty
// unless the store is suspect. admitted is true if the member has followed a leader since its start and is voting now.
// err is the error of the last attempt to stop or start JetStream for a decision; during a start, it makes the start
// fail.
func (v *voter) waiting() (reason string, admitted bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.decision.doubt != noDoubt && v.decision.step == withhold {
		reason = "this node does not vote: " + v.decision.reason
		if v.decision.advice != "" {
			reason += ". To go on, " + v.decision.advice
		}
	}
	return reason, v.admitted && !v.status.Withheld, v.failure
}

// dispensable reports whether the cluster can do without this member's vote: a quorum of the other members was voting
// when they last reported their status.
func (v *voter) dispensable() bool {
	self := v.report()
	v.mu.Lock()
	defer v.mu.Unlock()
	c := v.roll.count(self)
	return c.storing >= c.quorum
}

func (v *voter) wasAdmitted() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.admitted
}

// startServer starts a NATS server. If the member withholds its Raft vote, the server starts with JetStream off, and
// needs no disk. The JetStream option is set again right after the start, because only with that option does the server
// announce itself to the other servers as a JetStream peer.
func startServer(srv *server.Server, cfg Config, opts *server.Options) error {
	if !cfg.withheld {
		return startProtected(srv, cfg)
	}
	setLogger(srv, cfg, newServerLog(cfg))
	opts.JetStream = false
	srv.Start()
	opts.JetStream = true
	return nil
}

// keepVoting repeatedly asks the other members for their status, and stops or starts this member's voting accordingly,
// until ctx ends or the member must restart. The same exchange tells a member that was partitioned which servers have been
// removed meanwhile.
func (m *Member) keepVoting(ctx context.Context) {
	for ctx.Err() == nil {
		delay := m.reviewVote(ctx)
		select {
		case <-m.mustRestart:
			return
		default:
		}
		select {
		case <-time.After(delay):
		case <-m.voter.wake:
		case <-ctx.Done():
		}
	}
}

// reviewVote asks all members for their status, decides whether this member may vote in Raft elections, and stops or
// starts JetStream accordingly. If the member votes and follows a leader, reviewVote also advances the store's stamp,
// the time by which an older copy of the store is detected. It returns the delay until the next review.
func (m *Member) reviewVote(ctx context.Context) time.Duration {
	v := m.voter
	reason, admitted, _ := v.waiting()
	meta := m.meta()
	inDoubt := reason != ""
	timeout := replyTimeout
	if meta.Leader == "" && !admitted && !inDoubt {
		timeout = startRollTimeout
	}
	rollCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lostRecords := v.currentStatus().Any()
	call := rollCall{Streams: inDoubt, Logs: lostRecords || inDoubt}
	asked := time.Now()
	reports, _ := m.callRoll(rollCtx, call) // the replies that did arrive count

	// The member's own report replaces its reply, which lacks what only the member itself has. A reply without the
	// requested logs does not count, because its member would pass for one that holds nothing.
	self := v.report()
	others := slices.DeleteFunc(roll(reports), func(r report) bool { return r.Node == self.Node || (call.Logs && r.Logs == nil) })
	all := slices.Concat(others, roll{self})
	if ctx.Err() != nil || slices.Contains(m.removed(), self.Node) {
		return rollInterval
	}
	if self.Any() && !lostRecords { // the loss was found during the call, which did not ask for the logs
		return 0
	}

	decision := all.decide(self)
	if admitted && decision.doubt.ofHistory() {
		// The services take seconds to stop, and a route that is open already would carry votes meanwhile.
		decision.step = withhold
		if err := m.carryOut(ctx, decision, all); err != nil {
			m.cfg.Log.Error("JetStream cannot be stopped before the services", "error", err)
		}
		m.cfg.Log.Error("this node stops voting, and starts again", "reason", decision.reason)
		close(m.mustRestart)
		return 0
	}
	goals := all.goals(self)
	var err error
	if decision.step != vote || self.Withheld {
		err = m.carryOut(ctx, decision, all)
	}

	quarantined := quarantinedStores(m.cfg.Dir)
	v.mu.Lock()
	v.roll = all
	v.decision = decision
	v.goals = nil
	v.failure = err
	// The goals are the log positions that the others must reach before this member votes again. After any other step
	// they are obsolete, and would be too low for a later loss.
	if decision.step == withhold {
		v.goals = goals
	}
	v.status.Quarantined = quarantined
	v.status.Reason = decision.reason
	v.status.Advice = decision.advice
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
	case decision.step == vote && len(others) > 0 && (meta.Leader != "" || m.hasContinued(self)):
		// A member that is alone may only believe that it has a leader, and cannot tell whether it was reverted.
		v.advance(all, slices.Sorted(maps.Keys(meta.Peers)), asked)
		if !admitted {
			// Make the other members record the new stamp now. A member that misses this does so at its next review.
			_, _ = m.callRoll(ctx, rollCall{Stamped: true})
			v.mu.Lock()
			v.admitted = true
			v.mu.Unlock()
		}
		// meta.Peers leaves this member out, and the list all includes it. So this means that a member has not replied.
		if len(all) <= len(meta.Peers) {
			return degradedRollInterval
		}
	case !admitted:
		return startRollInterval
	}
	return rollInterval
}

// hasContinued reports whether a stream has elected a leader with the store of a member that has not stamped it since its
// start. If that store is an older copy, it is then too late to give it up, and the next stamp must tell the absent members.
func (m *Member) hasContinued(self report) bool {
	if !self.Unproven || self.fresh() {
		return false
	}
	return slices.ContainsFunc(slices.Collect(maps.Values(m.groups())), func(g server.RaftzGroup) bool { return g.Leader != "" })
}

// carryOut applies a decision about the member's Raft vote. A member votes only while JetStream runs. For the step
// withhold, carryOut stops JetStream. For renew, it also moves the store into quarantine, and starts again with an
// empty one. For vote and restore, it starts JetStream on the present store; restore means that the store is suspect,
// but no better majority exists.
func (m *Member) carryOut(ctx context.Context, decision decision, all roll) error {
	v := m.voter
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
		if err := seedTerms(m.cfg.Dir, all); err != nil {
			return fmt.Errorf("prepare the new NATS store: %w", err)
		}
	case restore:
		m.cfg.Log.Warn("all nodes run, and no majority of them has a current store: they go on from what they have",
			"reason", decision.reason)
		v.change(func(s *storeStatus) { s.Restored = decision.doubted })
	case vote:
		restored := map[string]stamp{}
		maps.Copy(restored, v.currentStatus().Restored)
		maps.Copy(restored, decision.doubted)
		v.change(func(s *storeStatus) { s.Restored = restored })
	}

	if v.currentStatus().Withheld {
		if err := v.quarantineGroups(all); err != nil {
			return fmt.Errorf("quarantine the damaged streams: %w", err)
		}
		if err := m.startJetStream(ctx); err != nil {
			return explainDamage(err, v.currentStatus().Damage, m.cfg.Dir)
		}
	}
	v.change(func(s *storeStatus) {
		s.Withheld = false
		s.LostRecords = jsfile.LostRecords{}
	})
	return nil
}

// explainDamage adds the cause and the remedy to the error of a server that did not start with a damaged store.
func explainDamage(err error, damage, dir string) error {
	if damage == "" {
		return err
	}
	return fmt.Errorf("%w; %s: move %s out of its folder, and this node copies the streams from the others",
		err, damage, jsfile.StoreFolder(dir))
}
