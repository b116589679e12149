package journal

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

const (
	// presenceFile, in the node's data folder, has a [presenceRecord].
	presenceFile     = "presence"
	presenceInterval = 30 * time.Second
	// longAbsence is enough time for an operator to fail over.
	longAbsence = 10 * time.Minute
	// returnMax is how long a node remembers that it has returned from a long absence.
	returnMax = 24 * time.Hour
	// networkGrace lets the network of a booting machine come up. The site starts before it, and could ask no peer.
	networkGrace = 30 * time.Second
)

// presenceRecord says when a node last ran, and what has happened since its last long absence.
type presenceRecord struct {
	At       time.Time `json:"at"`
	Boot     string    `json:"boot,omitempty"` // of the machine
	Returned bool      `json:"returned,omitempty"`
	// Ran is the running time since the return, by the monotonic clock.
	Ran time.Duration `json:"ran,omitempty"`
	// Confirmed has the directories whose guests need not wait any more.
	Confirmed []events.DirectoryID `json:"confirmed,omitempty"`
}

// atStart returns the record of a node that starts at now, given the record r from its last run. If the node was down
// for more than longAbsence, the new record says that it has returned from a long absence. The same applies if the
// length of the absence is unknown: if the clock has gone back, or if the machine has booted and its hardware clock,
// whose time is in hardware, has not run meanwhile. The system's clock then goes on from where it stopped.
func (r presenceRecord) atStart(now time.Time, boot string, hardware time.Time) presenceRecord {
	hasBooted := r.Boot != "" && r.Boot != boot
	if away := now.Sub(r.At); away < 0 || away > longAbsence || (hasBooted && hardware.Before(r.At)) {
		r = presenceRecord{Returned: true}
	}
	r.At = now
	r.Boot = boot
	return r
}

// ranUntil returns the record, updated for a node that has kept running until now. A return from a long absence is
// forgotten once the node has run for more than returnMax.
func (r presenceRecord) ranUntil(now time.Time) presenceRecord {
	r.Ran += now.Sub(r.At)
	r.At = now
	if !r.Returned || r.Ran > returnMax {
		return presenceRecord{At: now, Boot: r.Boot}
	}
	return r
}

// presence knows whether this node was away for so long that guests should wait for the other sites
// (docs/internals/adr/0052-starts-that-wait.md). A record that cannot be read or stored only makes them wait more.
type presence struct {
	fs      vfs.FS
	file    string
	changed wait.Signal

	mu     sync.Mutex
	record presenceRecord
}

// hardwareClock returns the time of the machine's hardware clock, or zero if it has none that works.
func hardwareClock() time.Time {
	text, _ := os.ReadFile("/sys/class/rtc/rtc0/since_epoch") // no text is no number either
	seconds, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.Unix(seconds, 0)
}

// load reads the node's last record at its start. A record that cannot be read counts as a long absence.
func (p *presence) load(now time.Time, boot string, hardware time.Time) {
	var last presenceRecord
	switch data, err := vfs.ReadWhole(p.fs, p.file); {
	case errors.Is(err, fs.ErrNotExist): // a new node, or the data of a release up to 0.4.0
		last.At = now
	case err != nil, json.Unmarshal(data, &last) != nil:
		last = presenceRecord{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.record = last.atStart(now, boot, hardware)
}

func (p *presence) save(now time.Time) error {
	p.mu.Lock()
	p.record = p.record.ranUntil(now)
	data, err := json.Marshal(p.record)
	p.mu.Unlock()
	if err != nil {
		return err
	}
	return vfs.WriteWhole(p.fs, p.file, data)
}

// run keeps the file current until ctx ends.
func (p *presence) run(ctx context.Context, log *slog.Logger) {
	failed := false // so that only the first failure in a row is logged
	for ctx.Err() == nil {
		changed := p.changed.Watch()
		err := p.save(time.Now())
		if err != nil && !failed {
			log.Warn("the node cannot note that it runs, so guests may wait for other sites after its next start", "error", err)
		}
		failed = err != nil
		select {
		case <-changed:
		case <-wait.Tick(presenceInterval):
		case <-ctx.Done():
		}
	}
}

// awaited returns the peer sites for which a directory's guests should wait before they start. sites lists the peers
// that may have taken the directory over, and have not yet confirmed that it is still primary here. Guests wait only
// after this node has returned from a long absence. Once sites is empty, the directory counts as confirmed, and the
// result stays empty until the next long absence.
func (p *presence) awaited(id events.DirectoryID, sites []string, now time.Time) api.AwaitedPeers {
	p.mu.Lock()
	defer p.mu.Unlock()
	record := p.record.ranUntil(now)
	if !record.Returned || slices.Contains(record.Confirmed, id) {
		return api.AwaitedPeers{}
	}
	if len(sites) > 0 {
		return api.AwaitedPeers{Sites: sites, For: record.Ran}
	}
	p.record.Confirmed = append(record.Confirmed, id)
	p.changed.Notify()
	return api.AwaitedPeers{}
}

// awaitedPeers returns the peers for which the directory's guests should wait, for [api.AttachReply].Awaited. They wait
// after a long absence of this node, and briefly after a start without a network.
func (d *dirResources) awaitedPeers() api.AwaitedPeers {
	sites := d.unconfirmedBy()
	awaited := d.presence.awaited(d.dir.ID, sites, time.Now())
	if len(awaited.Sites) > 0 || len(sites) == 0 {
		return awaited
	}
	if ran := time.Since(d.readyAt); ran < networkGrace && d.startQuery.wasOffline() {
		return api.AwaitedPeers{Sites: sites, For: ran, Offline: true}
	}
	return awaited
}

// unconfirmedBy returns the names of the sites that may have taken the directory over while this site still acts as its
// primary. These are the peers that have a replica, may be promoted, and have not yet answered a comparison of
// histories. If a successor is known, only its name is returned. The result is empty if the directory was promoted here
// or a guest has already written to it.
func (d *dirResources) unconfirmedBy() (sites []string) {
	if !d.replacement.latch.Unwritten() { // it was promoted, or is in use already
		return nil
	}
	followers := d.followers.Others(d.dir.ID)
	for _, peer := range successors(d.followers.Peers, d.dir.Name.Pool) {
		follows := func(f events.PositionCommitted) bool { return f.Site == peer.Peer && f.State != events.ClientRemoved }
		if slices.ContainsFunc(followers, follows) && !d.peerCopies.compared(peer.Peer) {
			sites = append(sites, peer.Site)
		}
	}
	// A peer that has answered is not in sites. But if an answer has named a successor, the guests must go on waiting,
	// because their gateway may not have reached the successor's site yet.
	if s := d.successor(); s != nil {
		return []string{s.Site}
	}
	return sites
}
