package api

import "tidemark/events"

// Protection sums up how well some directories of a pool are protected by replicas, snapshots and backups.
type Protection struct {
	Directories int `json:"directories"`
	Primaries   int `json:"primaries"` // those that are primary at this site
	// Replica is about whole copies at a site other than the primary's.
	Replica Coverage `json:"replica"`
	// Snapshot and Backup do not count directories without images. Backup is about those that this site has made.
	Snapshot Coverage `json:"snapshot"`
	Backup   Coverage `json:"backup"`
}

// Plus returns the protection of the directories of both.
func (p Protection) Plus(q Protection) Protection {
	return Protection{
		Directories: p.Directories + q.Directories,
		Primaries:   p.Primaries + q.Primaries,
		Replica:     p.Replica.Plus(q.Replica),
		Snapshot:    p.Snapshot.Plus(q.Snapshot),
		Backup:      p.Backup.Plus(q.Backup),
	}
}

// Coverage counts the directories that have one kind of protection, that lack it, and of which that is not known.
type Coverage struct {
	Have    int `json:"have"`
	None    int `json:"none"`
	Unknown int `json:"unknown"`
	// Oldest is the directory, of those that have it, which would lose most: the writes of OldestSeconds.
	Oldest        string  `json:"oldest,omitempty"`
	OldestSeconds float64 `json:"oldest_age_seconds"`
}

// Plus returns the sum of two coverages. It adds the counts of directories, and keeps as Oldest the protected directory
// that would lose the most writes.
func (c Coverage) Plus(d Coverage) Coverage {
	// Of two that are equally old, the first name counts, so that the order of the sum does not matter.
	older := d.OldestSeconds > c.OldestSeconds || (d.OldestSeconds == c.OldestSeconds && d.Oldest < c.Oldest)
	if c.Have == 0 || (d.Have > 0 && older) {
		c.Oldest = d.Oldest
		c.OldestSeconds = d.OldestSeconds
	}
	c.Have += d.Have
	c.None += d.None
	c.Unknown += d.Unknown
	return c
}

// CopyCount sums up how many healthy copies directories have inside their site. Soft copies do not count.
type CopyCount struct {
	Directories int `json:"directories"` // zero if nothing is known
	Fewest      int `json:"fewest"`
	Most        int `json:"most"`
	Single      int `json:"single"` // the directories that have no second copy
}

// Plus returns the summary for the directories of c and d together. A summary of no directories does not affect Fewest.
func (c CopyCount) Plus(d CopyCount) CopyCount {
	if c.Directories == 0 || (d.Directories > 0 && d.Fewest < c.Fewest) {
		c.Fewest = d.Fewest
	}
	return CopyCount{Directories: c.Directories + d.Directories, Fewest: c.Fewest, Most: max(c.Most, d.Most), Single: c.Single + d.Single}
}

// CopyCount returns the number of the directory's healthy copies at this site, as a summary of one directory. Soft
// slaves and soft masters do not count. A directory without standbys has one copy, or none while it is stalled.
func (d Directory) CopyCount() CopyCount {
	n := 0
	if d.Cluster != nil {
		for _, m := range d.Cluster.Nodes {
			if m.State == MemberHealthy && (m.Role == events.Master || m.Role == events.Slave) {
				n++
			}
		}
	} else if d.State != "stalled" {
		n = 1
	}
	c := CopyCount{Directories: 1, Fewest: n, Most: n}
	if n < 2 {
		c.Single = 1
	}
	return c
}
