package natsd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"tidemark/internal/base/fault"
)

// membershipFile is in the [Config].Dir of a member, and holds a [membershipRecord].
const membershipFile = "member.json"

// writeDurably replaces a file in the server's folder, atomically and durably.
func writeDurably(cfg Config, name string, text []byte) error {
	file := filepath.Join(cfg.Dir, name)
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", text, 0o600); err != nil {
		return err
	}
	if err := syncName(cfg.fsync(), file+".new"); err != nil {
		return err
	}
	if err := os.Rename(file+".new", file); err != nil {
		return err
	}
	return syncName(cfg.fsync(), cfg.Dir)
}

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

// readMembership refuses a server that has changed its name, or was removed.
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
		return nil, fault.New(fault.Corrupt, "%s does not say which node this is: remove it, and it is made anew", file)
	case slices.Contains(m.record.Removed, m.record.Node):
		return nil, removedError(m.record.Node)
	case m.record.Node != cfg.Name:
		return nil, fault.New(fault.Usage, "--node %s: %s is the store of node %q, and a node of a cluster keeps its name: give that name, or an empty --data", cfg.Name, cfg.Dir, m.record.Node)
	}
	return m, nil
}

func removedError(node string) error {
	return fault.New(fault.Fenced, "node %q was removed from its site for good: to have this machine join again, give it another --node and an empty --data", node)
}

// begin records, before the server first runs, that the folder is a member's.
func (m *membership) begin() error {
	if recorded, err := exists(filepath.Join(m.cfg.Dir, membershipFile)); err != nil {
		return err
	} else if !recorded {
		if err := m.write(); err != nil {
			return err
		}
	}
	return markClustered(m.cfg) // [checkStartable] has refused the store of a single server
}

func (m *membership) write() error {
	text, err := json.Marshal(m.record)
	if err == nil {
		err = writeDurably(m.cfg, membershipFile, append(text, '\n'))
	}
	if err != nil {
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
			m.cfg.Log.Warn("a removed node is not noted", "node", node, "error", err)
		}
		if node == m.record.Node {
			close(m.gone)
		}
	}
}
