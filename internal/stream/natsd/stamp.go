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

// Raft assumes that a server never forgets what it has acknowledged. A server that starts from an older copy of its
// folder has, and its vote can elect a leader that lacks acknowledged writes. So each member stamps its store while it
// follows a leader, and the newest stamp is also kept in two other places: by the other members, and in a file outside
// the data folder. A stamp is durable in the store before either gets it, so only an older folder ever has an earlier
// stamp.
const (
	stampFile   = "stamp.json" // in Config.Dir: a stampRecord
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

// stampRecord holds a store's own stamps, and those that it has seen of the other members.
type stampRecord struct {
	Stamp    stamp            `json:"stamp"`
	Restarts []restart        `json:"restarts,omitempty"`
	Seen     map[string]stamp `json:"seen,omitempty"`    // by node
	Members  []string         `json:"members,omitempty"` // the [peerID] of each other server
}

// skips reports whether the store is an older copy of one that had a stamp.
func (n stampRecord) skips(s stamp) bool {
	return slices.ContainsFunc(n.Restarts, func(r restart) bool { return r.From < s && s < r.To })
}

// readStamp returns the zero record for the store of releases up to 0.2.0.
func readStamp(cfg Config) (record stampRecord, err error) {
	file := filepath.Join(cfg.Dir, stampFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return record, nil
	}
	if err == nil && json.Unmarshal(text, &record) != nil {
		return record, fault.New(fault.Corrupt, "%s is damaged: remove it, and this node copies the streams from the others", file)
	}
	return record, err
}

func (n stampRecord) write(cfg Config) error {
	text, err := json.Marshal(n)
	if err != nil {
		return err
	}
	return writeDurably(cfg, stampFile, append(text, '\n'))
}

// externalStamp is the content of [Cluster].ExternalStamp.
type externalStamp struct {
	Site  string `json:"site"`
	Node  string `json:"node"`
	Stamp stamp  `json:"stamp"`
	Era   era    `json:"era,omitzero"` // in which the node was a member
}

// readExternalStamp returns zero if the file has no stamp of this node. It is optional, so that is no error.
func readExternalStamp(cfg Config) externalStamp {
	var record externalStamp
	text, err := os.ReadFile(cfg.Cluster.Witness)
	if err != nil || json.Unmarshal(text, &record) != nil || record.Site != cfg.Cluster.Name || record.Node != cfg.Name {
		return externalStamp{}
	}
	return record
}

// grownSince reports whether a node has been a member of a cluster since the rescue that began an era.
func grownSince(cfg Config, e era) bool { return readExternalStamp(cfg).Era == e }

// writeExternalStamp does not sync: a file that is older or torn after a power cut only detects less.
func writeExternalStamp(cfg Config, s stamp) error {
	text, err := json.Marshal(externalStamp{Site: cfg.Cluster.Name, Node: cfg.Name, Stamp: s, Era: cfg.Cluster.era})
	if err != nil || cfg.Cluster.Witness == "" {
		return err
	}
	draft := cfg.Cluster.Witness + ".new"
	if err := os.WriteFile(draft, append(text, '\n'), 0o600); err != nil {
		return err
	}
	return os.Rename(draft, cfg.Cluster.Witness)
}
