package natsd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

// A Raft log that has lost whole records, or whole files, looks intact. So a member keeps recording how far its logs
// reach, and compares them with that record at its next start. The file is not synced: an older or torn one only
// detects less.
const (
	logEndsFile = "log-ends" // in Config.Dir: a checksum, and [jsfile.LogEnds] as JSON, on one line
	// The ends are sampled every logEndsInterval, plus logEndsIntervalPerGroup for each group, which bounds the cost.
	logEndsInterval         = 100 * time.Millisecond
	logEndsIntervalPerGroup = time.Millisecond
)

func logEndsLine(text []byte) []byte {
	return fmt.Appendf(nil, "%08x %s\n", crc32.ChecksumIEEE(text), text)
}

// readLogEnds returns how far each of the server's Raft logs reached when that was last recorded. It returns nil if the
// record is missing or invalid.
func readLogEnds(dir string) (ends jsfile.LogEnds) {
	content, _ := os.ReadFile(filepath.Join(dir, logEndsFile))
	line, _, _ := bytes.Cut(content, []byte("\n"))
	_, text, _ := bytes.Cut(line, []byte(" "))
	intact := bytes.HasPrefix(content, logEndsLine(text)) // the rest of a longer, earlier line may follow
	if !intact || json.Unmarshal(text, &ends) != nil {
		return nil
	}
	return ends
}

// writeLogEnds records how far each of the server's Raft logs reaches. It runs often and needs no durability, so it
// overwrites the file in place. Replacing or truncating the file would make ext4 write it to disk at once.
func writeLogEnds(dir string, ends jsfile.LogEnds) error {
	text, err := json.Marshal(ends)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(dir, logEndsFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(logEndsLine(text))
	return errors.Join(err, f.Close())
}

// inspectStore checks the store of a cluster member for damage. It also compares the Raft logs with their last recorded
// ends, to find records that were lost without a trace.
func inspectStore(cfg Config, thorough bool) (jsfile.Inspection, error) {
	return cfg.store().Inspect(readLogEnds(cfg.Dir), thorough)
}

// decodeStreamState is the [jsfile.StateDecoder] of the server.
func decodeStreamState(snapshot []byte) (jsfile.StreamState, bool) {
	decoded, err := server.DecodeStreamState(snapshot)
	if err != nil {
		return jsfile.StreamState{}, false
	}
	state := jsfile.StreamState{First: decoded.FirstSeq, Last: decoded.LastSeq}
	for _, block := range decoded.Deleted {
		state.Deleted = append(state.Deleted, block.Range)
	}
	return state, true
}

// groups returns the Raft groups that this server runs with a log on disk.
func (m *Member) groups() map[string]server.RaftzGroup {
	groups := map[string]server.RaftzGroup{}
	for _, name := range []string{jsfile.SystemAccount, jsfile.Account} {
		if found := m.srv().Raftz(&server.RaftzOptions{AccountFilter: name}); found != nil {
			maps.Copy(groups, (*found)[name])
		}
	}
	maps.DeleteFunc(groups, func(name string, _ server.RaftzGroup) bool { return jsfile.InMemory(name) })
	return groups
}

// watchLogEnds periodically records how far the server's Raft logs reach, until ctx ends, and once more at the end. The
// interval grows with the number of Raft groups, which bounds the cost.
func (m *Member) watchLogEnds(ctx context.Context) {
	for running := true; running; {
		groups := time.Duration(len(m.voter.logEnds()))
		running = wait.Sleep(ctx, logEndsInterval+groups*logEndsIntervalPerGroup)
		m.recordLogEnds()
	}
}

// recordLogEnds writes to a file how far each of the server's Raft logs reaches. The next start compares the logs with
// that file, because a log that has lost whole records looks intact. It does nothing while the member withholds its
// vote, or is switching between voting and not voting.
func (m *Member) recordLogEnds() {
	v := m.voter
	if !v.switching.TryLock() {
		return
	}
	defer v.switching.Unlock()
	if v.currentStatus().Withheld {
		return
	}

	ends := jsfile.LogEnds{}
	was := v.logEnds()
	for name, g := range m.groups() {
		ends[name] = jsfile.LogEnd{Term: g.PTerm, Index: g.PIndex}
	}

	// A server that is starting or has failed does not run all of its groups, so the others keep their recorded ends. A
	// healthy server runs them all, so its other logs are leftovers.
	notRunning := maps.Clone(was)
	maps.DeleteFunc(notRunning, func(name string, _ jsfile.LogEnd) bool {
		_, runs := ends[name]
		return runs || !hasLog(m.cfg.Dir, name)
	})
	if len(notRunning) > 0 {
		healthy := m.srv().JetStreamEnabled() && m.srv().Healthz(&server.HealthzOptions{}).Error == ""
		if !healthy {
			maps.Copy(ends, notRunning)
		}
	}
	if maps.Equal(ends, was) {
		return
	}

	v.mu.Lock()
	v.ends = ends
	v.mu.Unlock()
	_ = writeLogEnds(m.cfg.Dir, ends) // a failing disk is reported by the server
}

// watchFolders marks the member's store as unsound if files of the running server are deleted, and runs until ctx ends.
// The server itself would not notice. It would go on writing to the open descriptors, and acknowledge writes that are
// gone at its next start.
func (m *Member) watchFolders(ctx context.Context) {
	var before []string
	watch := jsfile.WatchFolders(m.cfg.Dir)
	for wait.Sleep(ctx, storeCheckInterval) {
		deleted := watch.Deleted(m.logLengths())
		for _, folder := range deleted {
			// A folder must be missing twice in a row, because a purge or a deletion takes one away for a moment.
			if !slices.Contains(before, folder) {
				continue
			}
			isLog := filepath.Dir(folder) == jsfile.RaftFolder(m.cfg.Dir)
			m.unsound.Store(&unsoundStore{why: "the files in " + folder + " were deleted while NATS used them", urgent: isLog})
			// The loss of a Raft log is urgent, so a later folder must not overwrite it in m.unsound.
			if isLog {
				break
			}
		}
		before = deleted
	}
}

// logLengths returns the number of entries in the log of each group.
func (m *Member) logLengths() map[string]uint64 {
	entries := map[string]uint64{}
	for name, group := range m.groups() {
		entries[name] = group.WAL.Msgs
	}
	return entries
}

// hasLog reports whether a group has a folder. If that cannot be told, it counts as having one.
func hasLog(dir, group string) bool {
	there, err := vfs.OS().Exists(jsfile.GroupFolder(dir, group))
	return there || err != nil
}
