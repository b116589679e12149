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

// membershipFile is in the [Config].Dir of a member, and holds a [membershipNote].
const membershipFile = "member.json"

// keepFile gives a file in the server's folder new content, durably and as a whole.
func keepFile(cfg Config, name string, text []byte) error {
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

type membershipNote struct {
	// Node is the server's name, of which its place in each group is a hash.
	Node string `json:"node"`
	// Removed are the servers that have left for good. NATS forgets them after five minutes, and would take them
	// back with whatever they hold. The members tell each other of them whenever they call the roll.
	Removed []string `json:"removed,omitempty"`
}

// membership is a note, and the keeping of it.
type membership struct {
	cfg  Config
	gone chan struct{} // closed when this server is among the removed

	mu   sync.Mutex
	note membershipNote
}

// readMembership refuses a server that has changed its name, or was removed.
func readMembership(cfg Config) (*membership, error) {
	m := &membership{cfg: cfg, gone: make(chan struct{}), note: membershipNote{Node: cfg.Name}}
	file := filepath.Join(cfg.Dir, membershipFile)
	text, err := os.ReadFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		m.note.Removed = slices.Clone(cfg.Cluster.lost)
		return m, nil
	case err != nil:
		return nil, err
	case json.Unmarshal(text, &m.note) != nil:
		return nil, fault.New(fault.Corrupt, "%s does not say which node this is: remove it, and it is made anew", file)
	case slices.Contains(m.note.Removed, m.note.Node):
		return nil, removedError(m.note.Node)
	case m.note.Node != cfg.Name:
		return nil, fault.New(fault.Usage, "--node %s: %s is the store of node %q, and a node of a cluster keeps its name: give that name, or an empty --data", cfg.Name, cfg.Dir, m.note.Node)
	}
	return m, nil
}

func removedError(node string) error {
	return fault.New(fault.Fenced, "node %q was removed from its site for good: to have this machine join again, give it another --node and an empty --data", node)
}

// begin notes, before the server first runs, that the folder is a member's.
func (m *membership) begin() error {
	if noted, err := exists(filepath.Join(m.cfg.Dir, membershipFile)); err != nil {
		return err
	} else if !noted {
		if err := m.write(); err != nil {
			return err
		}
	}
	return markClustered(m.cfg) // [admit] has refused the store of a single server
}

func (m *membership) write() error {
	text, err := json.Marshal(m.note)
	if err == nil {
		err = keepFile(m.cfg, membershipFile, append(text, '\n'))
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
	return slices.Clone(m.note.Removed)
}

// learn adds to them. What cannot be written is heeded all the same, and heard again after the next start.
func (m *membership) learn(removed []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, node := range removed {
		if slices.Contains(m.note.Removed, node) {
			continue
		}
		m.note.Removed = append(m.note.Removed, node)
		if err := m.write(); err != nil {
			m.cfg.Log.Warn("a removed node is not noted", "node", node, "error", err)
		}
		if node == m.note.Node {
			close(m.gone)
		}
	}
}
