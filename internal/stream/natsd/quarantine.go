package natsd

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/stream/natsd/jsfile"
)

// quarantinedStorePrefix begins the name of a whole store in quarantineFolder. The doubt and the time follow.
const quarantinedStorePrefix = "store-"

// quarantinedStores returns the paths of the NATS stores that a member has given up and moved into its quarantine
// folder. The list includes the note about unrepaired damage, if there is one.
func quarantinedStores(dir string) (folders []string) {
	entries, _ := os.ReadDir(filepath.Join(dir, quarantineFolder)) // usually there is no such folder
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), quarantinedStorePrefix) {
			folders = append(folders, filepath.Join(dir, quarantineFolder, e.Name()))
		}
	}
	return folders
}

// quarantineStore gives up the member's whole NATS store, and moves it into the quarantine folder for the operator. It
// uses a single rename, so after a crash either the suspect store is still in place, or the node starts empty.
func (m *Member) quarantineStore(decision decision) error {
	kept := quarantinePath(m.cfg.Dir, decision.doubt)
	if err := makeQuarantine(m.cfg, kept); err != nil {
		return err
	}
	err := move(m.cfg, jsfile.StoreFolder(m.cfg.Dir), jsfile.StoreFolder(kept))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	m.cfg.Log.Warn("this node has quarantined its NATS store, and copies the streams from the others",
		"reason", decision.reason, "kept", kept)
	return nil
}

func quarantinePath(dir string, why doubt) string {
	return filepath.Join(dir, quarantineFolder, quarantinedStorePrefix+string(why)+time.Now().UTC().Format("-20060102T150405.000Z"))
}

func makeQuarantine(cfg Config, folder string) error {
	return errors.Join(os.MkdirAll(folder, 0o700), cfg.store().Sync(filepath.Dir(folder), cfg.Dir))
}

// unrepairedFile is in quarantineFolder, and describes damage with which a member has gone on. A later inspection may
// not find that damage, because the server takes the lost start of a stream for purged.
const unrepairedFile = quarantinedStorePrefix + "unrepaired"

func isUnrepaired(path string) bool { return filepath.Base(path) == unrepairedFile }

// quarantineGroups prepares a damaged store for voting. The member must vote despite the damage, because too few other
// members have intact stores. quarantineGroups moves each damaged stream that the other members can replace into the
// quarantine folder, so that the server copies the stream from them. If any damage cannot be replaced, it leaves a note
// about that, unrepairedFile. It does nothing if no Raft group is damaged.
func (v *voter) quarantineGroups(all roll) error {
	cfg := v.cfg
	self := v.report()
	kept := quarantinePath(cfg.Dir, damaged)
	for _, group := range self.DamagedGroups {
		log := jsfile.GroupFolder(cfg.Dir, group)
		stream, _, err := jsfile.StreamOfLog(log)
		if err != nil {
			return err
		}
		if stream != "" && all.replaces(self, group) {
			err = v.quarantineGroup(group, stream, kept)
		} else {
			folder := filepath.Dir(kept)
			note := filepath.Join(folder, unrepairedFile)
			err = errors.Join(makeQuarantine(cfg, folder), vfs.WriteWhole(vfs.OS(), note, []byte(self.Damage+"\n")))
		}
		if err != nil {
			return err
		}
	}

	// Report the quarantine folder's content now. The other members distrust a store whose report lists unrepairedFile,
	// and they must see that note before this member stops reporting the damage itself.
	quarantined := quarantinedStores(cfg.Dir)
	v.change(func(s *storeStatus) { s.Quarantined = quarantined })
	return nil
}

// quarantineGroup moves a damaged stream and the log of its Raft group into the folder kept, so that the server copies
// the stream from the other members. The stream is moved first. After a crash between the two moves, the log that
// remains still shows that the stream lacks messages.
func (v *voter) quarantineGroup(group, stream, kept string) error {
	cfg := v.cfg
	ends := maps.Clone(v.logEnds())
	if err := makeQuarantine(cfg, kept); err != nil {
		return err
	}
	for _, folder := range []string{jsfile.StreamFolder(cfg.Dir, stream), jsfile.GroupFolder(cfg.Dir, group)} {
		if err := move(cfg, folder, filepath.Join(kept, filepath.Base(folder))); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	cfg.Log.Warn("this node has quarantined a damaged stream, and copies it from the others", "stream", stream, "kept", kept)

	term := max(ends[group].Term, 1) // never zero: see seedTerms
	delete(ends, group)
	v.change(func(s *storeStatus) {
		s.DamagedGroups = slices.DeleteFunc(slices.Clone(s.DamagedGroups), func(g string) bool { return g == group })
		v.ends = ends
	})
	return errors.Join(jsfile.SeedTerm(cfg.Dir, group, term), writeLogEnds(cfg.Dir, ends))
}

// seedTerms writes a starting Raft term into an empty store, for each stream of which another member has a log. The
// term is the highest that any member reports.
//
// Without that, the server would start in term zero, in which it takes a recently created group for a brand-new one. If
// it was that group's first leader, it could then win an election with the vote of any other empty log, and the stream
// would begin again without its messages.
func seedTerms(dir string, all roll) error {
	terms := map[string]uint64{}
	for _, r := range all {
		for group, end := range r.Logs {
			terms[group] = max(terms[group], end.Term)
		}
	}
	for group, term := range terms {
		isPlainName := filepath.Base(group) == group // the name comes from another node, and becomes part of a path
		if group == jsfile.MetaGroup || term == 0 || !isPlainName {
			continue
		}
		if err := jsfile.SeedTerm(dir, group, term); err != nil {
			return err
		}
	}
	return nil
}

// DivergedStores reads the stores that a member has quarantined because the site continued without some of their
// messages. Its value is the [Config].Dir of that member.
type DivergedStores string

func quarantinedAs(folder string, why doubt) bool {
	return strings.HasPrefix(filepath.Base(folder), quarantinedStorePrefix+string(why))
}

// holding returns the folders of the stores that were quarantined as diverged and that contain a stream, oldest first.
func (dir DivergedStores) holding(stream string) []string {
	return slices.DeleteFunc(quarantinedStores(string(dir)), func(store string) bool {
		there, _ := vfs.OS().Exists(jsfile.StreamFolder(store, stream)) // an unreadable store is skipped
		return !quarantinedAs(store, diverged) || !there
	})
}

// Has reports whether one of the stores has a stream.
func (dir DivergedStores) Has(stream string) bool { return len(dir.holding(stream)) > 0 }

// Read calls f with the messages of a stream, from the sequence from on, as the quarantined stores hold them. It reads
// one store after the other, and in each store the stream's files and then its Raft log. So f may see a sequence more
// than once.
func (dir DivergedStores) Read(stream string, from uint64, f func(sequence uint64, data []byte) error) error {
	for _, store := range dir.holding(stream) {
		if err := jsfile.ReadStream(jsfile.StreamFolder(store, stream), from, f); err != nil {
			return err
		}
		logs, err := jsfile.RaftLogs(store)
		if err != nil {
			return err
		}
		if logs[stream] == "" {
			continue
		}

		// After a kill the newest messages are only in the Raft log.
		err = jsfile.ReadRaftLog(logs[stream], func(p jsfile.Proposal) error {
			sequence := p.After + 1
			if sequence < from {
				return nil
			}
			return f(sequence, p.Data)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
