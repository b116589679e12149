package natsd

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/base/fault"
)

// Raft assumes that a server never forgets what it has acknowledged. One that starts from an older copy of its folder
// has, and its vote can elect a leader that lacks acknowledged writes. So each member stamps its store while it follows
// a leader, and two kinds of witnesses remember the newest stamp: the other members, and a file outside the data
// folder. A stamp is durable in the store before any witness learns it, so only an older folder is ever behind them.
const (
	stampFile   = "stamp.json" // in Config.Dir: a stampNote
	restartsMax = 16
)

// stamp is a time in Unix milliseconds that never goes back in one store. No decision compares the stamps of two nodes.
type stamp int64

func (s stamp) String() string { return time.UnixMilli(int64(s)).UTC().Format(time.RFC3339) }

// restart holds the stamp that a store had when it was opened, and the next one. It never had one in between.
type restart struct {
	From stamp `json:"from"`
	To   stamp `json:"to"`
}

// stampNote is what a store knows of its own age and of that of the others.
type stampNote struct {
	Stamp    stamp            `json:"stamp"`
	Restarts []restart        `json:"restarts,omitempty"`
	Seen     map[string]stamp `json:"seen,omitempty"`    // by node
	Members  []string         `json:"members,omitempty"` // the [peerID] of each other server
}

// skips reports whether the store is an older copy of one that had a stamp.
func (n stampNote) skips(s stamp) bool {
	return slices.ContainsFunc(n.Restarts, func(r restart) bool { return r.From < s && s < r.To })
}

// readStamp returns the zero note for the store of an earlier release.
func readStamp(cfg Config) (note stampNote, err error) {
	file := filepath.Join(cfg.Dir, stampFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return note, nil
	}
	if err == nil && json.Unmarshal(text, &note) != nil {
		return note, fault.New(fault.Corrupt, "%s is damaged: remove it, and this node copies the streams from the others", file)
	}
	return note, err
}

func (n stampNote) write(cfg Config) error {
	text, err := json.Marshal(n)
	if err != nil {
		return err
	}
	return keepFile(cfg, stampFile, append(text, '\n'))
}

// witnessNote is the content of [Cluster].Witness.
type witnessNote struct {
	Site  string `json:"site"`
	Node  string `json:"node"`
	Stamp stamp  `json:"stamp"`
	Era   era    `json:"era,omitzero"` // in which the node was a member
}

// readWitness returns zero if the file says nothing about this node. It is optional, so that is no error.
func readWitness(cfg Config) witnessNote {
	var note witnessNote
	text, err := os.ReadFile(cfg.Cluster.Witness)
	if err != nil || json.Unmarshal(text, &note) != nil || note.Site != cfg.Cluster.Name || note.Node != cfg.Name {
		return witnessNote{}
	}
	return note
}

// grownSince reports whether a node has been a member of a cluster since the rescue that began an era.
func grownSince(cfg Config, e era) bool { return readWitness(cfg).Era == e }

// writeWitness does not sync: a file that is older or torn after a power cut only knows less.
func writeWitness(cfg Config, s stamp) error {
	text, err := json.Marshal(witnessNote{Site: cfg.Cluster.Name, Node: cfg.Name, Stamp: s, Era: cfg.Cluster.era})
	if err != nil || cfg.Cluster.Witness == "" {
		return err
	}
	draft := cfg.Cluster.Witness + ".new"
	if err := os.WriteFile(draft, append(text, '\n'), 0o600); err != nil {
		return err
	}
	return os.Rename(draft, cfg.Cluster.Witness)
}
