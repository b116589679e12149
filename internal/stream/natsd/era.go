package natsd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"tidemark/internal/base/fault"
)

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

// suffix follows the site in the cluster's name.
func (e era) suffix() string {
	if e.Number == 0 {
		return ""
	}
	return eraSeparator + strconv.Itoa(e.Number) + "-" + e.ID
}

// splitEra splits the name of a cluster into its original name and its era.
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

func readRescue(dir string) (record rescueRecord, err error) {
	file := filepath.Join(dir, rescueFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return record, nil
	}
	if err == nil && (json.Unmarshal(text, &record) != nil || record.Era.Number < 1) {
		return record, fault.New(fault.Corrupt, "%s is damaged: restore it from a backup, or copy it from another node of the site", file)
	}
	return record, err
}

func (n rescueRecord) write(cfg Config) error {
	text, err := json.Marshal(n)
	if err != nil {
		return err
	}
	return writeDurably(cfg, rescueFile, append(text, '\n'))
}

// withEra adds the folder's rescue record to a configuration, and refuses a node that a rescue has excluded.
func (cfg Config) withEra() (Config, error) {
	record, err := readRescue(cfg.Dir)
	if err != nil {
		return cfg, err
	}
	if superseded, err := exists(filepath.Join(cfg.Dir, supersededFile)); err != nil {
		return cfg, err
	} else if superseded {
		return cfg, supersededError(cfg)
	}
	if slices.Contains(record.Removed, cfg.Name) {
		return cfg, fault.New(fault.Usage, "--node %s: that node was lost when the site was rescued, and its name cannot be used again: this is node %s", cfg.Name, record.Node)
	}
	if cfg.Cluster != nil {
		cluster := *cfg.Cluster
		cluster.era, cluster.lost = record.Era, record.Removed
		cfg.Cluster = &cluster
	}
	return cfg, nil
}

func supersededError(cfg Config) error {
	return fault.New(fault.Fenced, "the site of node %q was rescued from another node, and goes on without this one: to have this machine join again, give it another --node and an empty --data. "+
		"Keep %s if it may hold writes that the site lacks: `tidemark cluster rescue` makes a separate site of it", cfg.Name, filepath.Dir(cfg.Dir))
}

// followEra handles a neighbour of a later era. An empty node adopts the era and returns [ErrNewEra]. Any other node is
// refused permanently, so that it cannot later form a majority with another lost node.
func followEra(cfg Config, neighbours []neighbour) error {
	i := slices.IndexFunc(neighbours, func(n neighbour) bool { return n.era.Number > cfg.Cluster.era.Number })
	if i < 0 {
		return nil
	}
	streams, err := storedStreams(cfg.Dir)
	if err != nil {
		return err
	}
	if cfg.Cluster.Joined || len(streams) > 0 {
		if err := writeDurably(cfg, supersededFile, []byte(neighbours[i].address+"\n")); err != nil {
			cfg.Log.Warn("this node could not note that its site was rescued", "error", err)
		}
		return supersededError(cfg)
	}
	if err := (rescueRecord{Era: neighbours[i].era}).write(cfg); err != nil {
		return fmt.Errorf("note that the site was rescued: %w", err)
	}
	return fault.New(fault.NotReady, "%w", ErrNewEra)
}

// refuseLostNames keeps a rescued site from growing onto a node with the name of a lost one, to which policy assigns
// nothing.
func (c *Cluster) refuseLostNames(answers replies) error {
	for _, node := range c.lost {
		if _, there := answers[node]; there {
			return fault.New(fault.Exists, "node %s has the name of a node that was lost before the rescue: give it another --node and an empty --data", node)
		}
	}
	return nil
}
