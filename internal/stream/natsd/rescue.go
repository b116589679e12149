package natsd

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

// draftFolder is in [Config].Dir, and laid out like it. It is valid only while the [rescueRecord] is pending.
const draftFolder = "rescue"

// Rescue turns the store of one member of a cluster into that of a single server. It works on a draft, which
// replaces the member's store only at [Rescue.Commit].
type Rescue struct {
	Node  string // the member's name
	Draft Config // of the new store, for [Alone]
	// OldStore is where the member's store is kept after the commit.
	OldStore string
	// Incomplete names the streams whose Raft log could not be replayed to its end.
	Incomplete []string

	cfg    Config
	record rescueRecord
}

// Rescued returns the name of the node whose store in this folder was rescued, that is, converted from a cluster
// member's store into a single server's. It returns "" if there was no rescue, or if the folder has joined a cluster
// again.
func Rescued(dir string) (node string, err error) {
	record, err := readRescue(dir)
	if err != nil {
		return "", err
	}
	if clustered, err := Clustered(dir); clustered || err != nil {
		return "", err
	}
	return record.Node, nil
}

// BeginRescue begins a rescue, which lets one surviving cluster member go on as a single server. It builds a draft of
// the single server's store next to the member's store, which stays unchanged until [Rescue.Commit]. No server may be
// running on the folder.
func BeginRescue(ctx context.Context, cfg Config) (*Rescue, error) {
	member, err := rescuable(cfg)
	if err != nil {
		return nil, err
	}
	before, err := readRescue(cfg.Dir)
	if err != nil {
		return nil, err
	}
	r := &Rescue{Node: member.Node, Draft: cfg, cfg: cfg}
	r.record = rescueRecord{
		Era:     era{Number: before.Era.Number + 1, ID: rand.Text()[:eraIDBytes]},
		Node:    member.Node,
		Removed: slices.Concat(before.Removed, member.Removed),
		Pending: "cluster-" + time.Now().UTC().Format("20060102T150405Z"),
	}
	r.Draft.Dir = filepath.Join(cfg.Dir, draftFolder)
	r.OldStore = filepath.Join(cfg.Dir, quarantineFolder, r.record.Pending)

	if err := r.Discard(); err != nil { // the draft of an interrupted run
		return nil, err
	}
	if err := r.fill(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("copy the streams in %s, which are unchanged: %w", cfg.Dir, err), r.Discard())
	}
	return r, nil
}

// rescuable checks that a cluster member's folder can be converted into a single server's, and returns the member's
// record. The error says why it cannot.
func rescuable(cfg Config) (member membershipRecord, err error) {
	clustered, err := Clustered(cfg.Dir)
	if err != nil {
		return member, err
	}
	if !clustered {
		return member, fault.New(fault.Usage,
			"%s is not the store of a node of a cluster: only a node that ran with --cluster-listen can be rescued", cfg.Dir)
	}
	var stat unix.Stat_t
	if err := unix.Stat(cfg.Dir, &stat); err == nil && int(stat.Uid) != os.Geteuid() {
		return member, fault.New(fault.Denied,
			"%s belongs to user %d, and files that another user creates would be unusable: run the rescue as that user", cfg.Dir, stat.Uid)
	}

	file := filepath.Join(cfg.Dir, membershipFile)
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return member, err
	}
	if json.Unmarshal(text, &member) != nil || member.Node == "" {
		return member, fault.New(fault.Corrupt,
			"%s does not say which node this is: remove it, then start and stop the node once with its usual flags", file)
	}
	if slices.Contains(member.Removed, member.Node) {
		return member, fault.New(fault.Fenced,
			"node %q was removed from its site, and its streams were moved to the others: rescue one of those", member.Node)
	}
	return member, cfg.store().Check()
}

// fill builds the draft, the store with which a rescued cluster member will run as a single server. It copies the
// member's streams, sets each to one replica, and appends the messages that only their Raft logs hold. A stream whose
// log cannot be replayed to its end is added to r.Incomplete.
func (r *Rescue) fill(ctx context.Context) error {
	streams, err := jsfile.StoredStreams(r.cfg.Dir)
	if err != nil {
		return err
	}
	streams = slices.DeleteFunc(streams, func(name string) bool { return name == growthStream })
	logs, err := jsfile.RaftLogs(r.cfg.Dir)
	if err != nil {
		return err
	}
	purged := map[string]uint64{}
	for _, name := range streams {
		to := jsfile.StreamFolder(r.Draft.Dir, name)
		if err := jsfile.LinkStream(jsfile.StreamFolder(r.cfg.Dir, name), to); err != nil {
			return err
		}
		if purged[name], err = jsfile.CutAtHole(to, logs[name], decodeStreamState); err != nil {
			return err
		}
		if err := errors.Join(jsfile.UnshareInvalid(to), jsfile.EditConfig(to, makeSingle)); err != nil {
			return err
		}
	}

	s, err := Alone(r.Draft)
	if err != nil {
		return err
	}
	defer s.Stop()
	l, err := connectLocal(s)
	if err != nil {
		return err
	}
	for _, name := range streams {
		if logs[name] == "" {
			continue
		}
		if err := l.replay(ctx, name, logs[name], purged[name]); errors.Is(err, jsfile.ErrRaftLog) {
			r.Incomplete = append(r.Incomplete, name)
		} else if err != nil {
			return fmt.Errorf("replay the Raft log of stream %s: %w", name, err)
		}
	}
	return nil
}

// makeSingle leaves a stream one replica: a single server opens no replicated stream.
func makeSingle(c *server.FileStreamInfo) {
	c.Replicas = 1
	c.Placement = nil
	c.AllowAtomicPublish = false
}

// replay appends to the named stream the messages that its Raft log holds beyond the stream's end. log is the folder of
// that Raft log. Entries that never reached a majority are appended too, because the one surviving node cannot tell
// them from acknowledged entries. It returns [jsfile.ErrRaftLog] if the log does not continue the stream or is
// unreadable. The stream needs no message up to the sequence purged.
func (l *localClient) replay(ctx context.Context, name, log string, purged uint64) error {
	s, err := l.js.Stream(ctx, name)
	if err != nil {
		return err
	}
	info := s.CachedInfo()
	cfg := info.Config
	last := info.State.LastSeq
	if last < purged {
		if err := s.Purge(ctx, jetstream.WithPurgeSequence(purged+1)); err != nil {
			return err
		}
		last = purged
	}
	held := int64(info.State.Bytes) //nolint:gosec // far below 2^63
	return jsfile.ReadRaftLog(log, func(p jsfile.Proposal) (err error) {
		switch {
		case p.After < last: // the stream has the message
			return nil
		case p.After > last || p.Subject == "":
			return jsfile.ErrRaftLog
		}

		// The stream may also lack the purges that once made space for this message, so raise a journal's limit as needed.
		held += int64(p.StoredBytes())
		atLimit := cfg.MaxBytes > 0 && held >= cfg.MaxBytes
		if atLimit && events.TakesWrites(name) {
			cfg.MaxBytes = held + maxPayload
			if _, err := l.js.UpdateStream(ctx, cfg); err != nil {
				return err
			}
		}

		msg := &nats.Msg{Subject: p.Subject, Data: p.Data}
		if len(p.Header) > 0 {
			if msg.Header, err = nats.DecodeHeadersMsg(p.Header); err != nil {
				return jsfile.ErrRaftLog
			}
			// Drop the headers that state conditions, such as an expected sequence. The Raft leader has checked them.
			maps.DeleteFunc(msg.Header, func(key string, _ []string) bool { return strings.HasPrefix(key, "Nats-") })
		}
		last++
		_, err = l.js.PublishMsg(ctx, msg)
		return err
	})
}

// Discard removes the draft. It must not follow [Rescue.Commit].
func (r *Rescue) Discard() error { return os.RemoveAll(r.Draft.Dir) }

// Commit replaces the cluster member's store with the draft of the single server's store, and records the nodes in lost
// as removed. After a crash, either the folder is still the member's, or [Settle] completes the change.
func (r *Rescue) Commit(lost []string) error {
	if err := r.cfg.store().SyncTree(r.Draft.Dir); err != nil {
		return err
	}
	removed := slices.Concat(r.record.Removed, lost)
	slices.Sort(removed)
	r.record.Removed = slices.Compact(removed)
	if err := r.record.write(r.cfg); err != nil { // the commit point
		return err
	}
	return finishRescue(r.cfg)
}

// finishRescue completes a committed rescue, if there is one. It moves the cluster member's store and records into the
// quarantine folder, and puts the prepared single server's store in their place. Each step can be repeated after a
// crash.
func finishRescue(cfg Config) error {
	record, err := readRescue(cfg.Dir)
	if err != nil || record.Pending == "" {
		return err
	}
	draft := filepath.Join(cfg.Dir, draftFolder)
	moved := filepath.Join(cfg.Dir, quarantineFolder, record.Pending)
	if err := makeQuarantine(cfg, moved); err != nil {
		return err
	}
	drafted, err := vfs.OS().Exists(jsfile.StoreFolder(draft))
	if err != nil {
		return err
	}
	if drafted { // otherwise an earlier attempt has moved the draft into place
		memberFiles := []string{
			jsfile.StoreFolder(""), membershipFile, growthFile, singleFolder, supersededFile, logEndsFile, clusteredFile,
		}
		for _, name := range memberFiles {
			err := move(cfg, filepath.Join(cfg.Dir, name), filepath.Join(moved, name))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		if err := move(cfg, jsfile.StoreFolder(draft), jsfile.StoreFolder(cfg.Dir)); err != nil {
			return err
		}
	}

	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	record.Pending = ""
	return record.write(cfg)
}

// Each rescue begins an era of its site, which is part of the name of the NATS cluster. Servers accept no route from
// a cluster of another name, whatever their release. That keeps a returning node out: its Raft logs have higher terms
// than those of the cluster that grew from the rescued node, so it could be elected, and delete the streams.
const (
	rescueFile     = "rescue.json" // in Config.Dir: a rescueRecord
	supersededFile = "superseded"  // in Config.Dir: this member has seen a later era of its site
	eraSeparator   = "/"           // which is escaped in the site's name
	eraIDBytes     = 8
)

// ErrNewEra means that an empty node has found that its site was rescued, and must restart to join it.
var ErrNewEra = errors.New("the site was rescued, and this node starts again to join it")

// era is zero for a site that was never rescued. The id distinguishes the rescues of two nodes of one cluster.
type era struct {
	Number int    `json:"number"`
	ID     string `json:"id"`
}

// suffix returns the part of the NATS cluster's name that follows the site's name and identifies the site's latest
// rescue. It is empty for a site that was never rescued.
func (e era) suffix() string {
	if e.Number == 0 {
		return ""
	}
	return eraSeparator + strconv.Itoa(e.Number) + "-" + e.ID
}

// splitEra splits the name of a NATS cluster into its original name and its era, the suffix that identifies the site's
// latest rescue. The era is zero if the name has no such suffix.
func splitEra(cluster string) (string, era) {
	name, suffix, _ := strings.Cut(cluster, eraSeparator)
	count, id, _ := strings.Cut(suffix, "-")
	number, err := strconv.Atoi(count)
	if err != nil {
		return cluster, era{}
	}
	return name, era{number, id}
}

// rescueRecord describes a site's last rescue. A node that joined later has only the era.
type rescueRecord struct {
	Era     era      `json:"era"`
	Node    string   `json:"node,omitempty"` // that was rescued
	Removed []string `json:"removed,omitempty"`
	// Pending names the folder that the member's store moves to. It is set until the draft has replaced the store.
	Pending string `json:"pending,omitempty"`
}

// readRescue returns the record of a folder's last rescue; zero if there was none.
func readRescue(dir string) (record rescueRecord, err error) {
	file := filepath.Join(dir, rescueFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return record, nil
	}
	if err != nil {
		return record, err
	}
	if json.Unmarshal(text, &record) != nil || record.Era.Number < 1 {
		return record, fault.New(fault.Corrupt, "%s is damaged: restore it from a backup, or copy it from another node of the site", file)
	}
	return record, nil
}

func (rec rescueRecord) write(cfg Config) error { return writeRecord(cfg, rescueFile, rec) }

// withEra returns cfg with what the folder records about the site's latest rescue, in which one node went on without
// the others. That is the era, a suffix of the cluster's name that is new at each rescue, and the names of the lost
// nodes. withEra returns an error if this node is one that a rescue has left out.
func (cfg Config) withEra() (Config, error) {
	record, err := readRescue(cfg.Dir)
	if err != nil {
		return cfg, err
	}
	superseded, err := vfs.OS().Exists(filepath.Join(cfg.Dir, supersededFile))
	if err != nil {
		return cfg, err
	}
	if superseded {
		return cfg, supersededError(cfg)
	}
	if slices.Contains(record.Removed, cfg.Name) {
		return cfg, fault.New(fault.Usage,
			"--node %s: that node was lost when the site was rescued, and its name cannot be used again: this is node %s",
			cfg.Name, record.Node)
	}
	if cfg.Cluster != nil {
		cluster := *cfg.Cluster
		cluster.era = record.Era
		cluster.lost = record.Removed
		cfg.Cluster = &cluster
	}
	return cfg, nil
}

func supersededError(cfg Config) error {
	return fault.New(fault.Fenced, "the site of node %q was rescued from another node, and goes on without this one: to have this machine join again, give it another --node and an empty --data. "+
		"Keep %s if it may hold writes that the site lacks: `tidemark cluster rescue` makes a separate site of it", cfg.Name, filepath.Dir(cfg.Dir))
}

// followEra checks whether one of the other servers is in a later era, which means that the site was rescued from
// another node and has gone on without this one. It returns nil if none is.
//
// If this node is empty, it records the new era and returns [ErrNewEra], so that it restarts and joins. Any other node
// is refused permanently, so that it cannot later form a majority with another lost node.
func followEra(cfg Config, neighbours []neighbour) error {
	i := slices.IndexFunc(neighbours, func(n neighbour) bool { return n.era.Number > cfg.Cluster.era.Number })
	if i < 0 {
		return nil
	}
	streams, err := jsfile.StoredStreams(cfg.Dir)
	if err != nil {
		return err
	}
	if cfg.Cluster.Joined || len(streams) > 0 {
		if err := writeFile(cfg, supersededFile, []byte(neighbours[i].address+"\n")); err != nil {
			cfg.Log.Warn("this node could not record that its site was rescued", "error", err)
		}
		return supersededError(cfg)
	}
	if err := (rescueRecord{Era: neighbours[i].era}).write(cfg); err != nil {
		return fmt.Errorf("note that the site was rescued: %w", err)
	}
	return fault.New(fault.NotReady, "%w", ErrNewEra)
}

// refuseLostNames returns an error if one of the answering nodes has the name of a node that was lost when the site was
// rescued. Policy assigns nothing to such a name, so the site must not form a new cluster with that node.
func (c *Cluster) refuseLostNames(answers replies) error {
	for _, node := range c.lost {
		if _, there := answers[node]; there {
			return fault.New(fault.Exists,
				"node %s has the name of a node that was lost before the rescue: give it another --node and an empty --data", node)
		}
	}
	return nil
}

// arrivalTimeout is how long a rescued node waits at its start for the nodes onto which it could grow.
const arrivalTimeout = 5 * time.Second

// StandIn lets a rescued node (the survivor of a cluster, converted into a single server) run alone although its
// configuration still names a cluster. It starts and returns a server without JetStream at the cluster address. From
// that server's cluster name, returning lost nodes learn that they are refused, and empty nodes learn which cluster to
// join.
//
// StandIn returns a nil server if the folder is not that of a rescued node. It also returns nil if all other nodes are
// already waiting, so that this node should form a cluster with them instead.
func StandIn(ctx context.Context, cfg Config) (*Server, error) {
	if alone, err := rescuedAlone(cfg.Dir); err != nil || !alone {
		return nil, err
	}
	record, err := readRescue(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if grownSince(cfg, record.Era) {
		return nil, fault.New(fault.Fenced, "%s is an older copy, from before node %s grew into a cluster again, and would run as a second site: "+
			"to join the other nodes, start with an empty --data; if they are lost for good, remove %s",
			filepath.Dir(cfg.Dir), cfg.Name, cfg.Cluster.ExternalStamp)
	}

	cluster := *cfg.Cluster
	cluster.era = record.Era
	cfg.Cluster = &cluster
	cfg.Listen = privateAddress
	cfg.Auth = true
	cfg.noJetStream = true
	s, err := runRouted(ctx, cfg)
	if err != nil {
		return nil, err
	}

	grows, err := s.offerStoreAndWait(ctx, cfg)
	if err != nil || grows {
		s.Stop()
		return nil, err
	}
	return s, nil
}

// offerStoreAndWait tells the other nodes that this node has the streams of a site, so that empty nodes do not create a
// site of their own. It then waits briefly for the other nodes. grows is true if all have arrived, so that this node
// can form a cluster with them.
func (s *Server) offerStoreAndWait(ctx context.Context, cfg Config) (grows bool, _ error) {
	l, err := connectLocal(s)
	if err != nil {
		return false, err
	}
	if err := l.serveOffers(func() offer { return offersStore }); err != nil {
		return false, err
	}
	return othersArrive(ctx, cfg)
}

// rescuedAlone reports whether a store was converted from a cluster member's into a single server's by a rescue, and
// has not begun to join a new cluster since.
func rescuedAlone(dir string) (bool, error) {
	record, err := readRescue(dir)
	if err != nil {
		return false, err
	}
	if record.Pending != "" { // the rescue is committed, and Settle will complete it
		return true, nil
	}
	if node, err := Rescued(dir); err != nil || node == "" {
		return false, err
	}
	growing, err := vfs.OS().Exists(filepath.Join(dir, growthFile))
	return !growing, err
}

// othersArrive reports whether, within arrivalTimeout, a server that can join this node's cluster answers at every
// listed cluster address.
func othersArrive(ctx context.Context, cfg Config) (bool, error) {
	for until := time.Now().Add(arrivalTimeout); ; wait.Sleep(ctx, growthRetryDelay) {
		neighbours, err := cfg.Cluster.neighbours(ctx, cfg.Name)
		if err != nil {
			return false, err
		}
		if !slices.ContainsFunc(neighbours, func(n neighbour) bool { return n.problem != "" }) {
			return true, nil
		}
		if time.Now().After(until) {
			return false, nil
		}
	}
}
