package overview

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

// Usage is what takes the space of a site's nodes. Pools and directories are summed over all their copies at the site.
type Usage struct {
	Nodes       []NodeUsage      `json:"nodes"`       // by name
	Pools       []PoolUsage      `json:"pools"`       // by name
	Directories []DirectoryUsage `json:"directories"` // by name
}

// NodeUsage is a node's fullest disk, and what the node stores.
type NodeUsage struct {
	Node string `json:"node"`
	api.Disk
	api.Space
	// Leftovers has the bytes of what only an operator deletes, by its path below the data folder: files that repairs have
	// moved away, and copies of directories that the site does not have. Space counts them too.
	Leftovers map[string]uint64 `json:"leftovers,omitempty"`
	// Error is why the node's figures are missing or incomplete, here and in the sums.
	Error prose.Text `json:"error,omitempty"`
}

func (n *NodeUsage) addLeftover(path string, bytes uint64) {
	if n.Leftovers == nil {
		n.Leftovers = map[string]uint64{}
	}
	n.Leftovers[path] = bytes
}

// PoolUsage is the sum of a pool's directories.
type PoolUsage struct {
	Pool string `json:"pool"`
	api.Space
}

// DirectoryUsage is the sum of a directory's copies.
type DirectoryUsage struct {
	Directory string `json:"directory"` // POOL/DIR
	api.Space
	SharedBytes uint64          `json:"shared_bytes,omitempty"` // see [api.CopyUsage]
	Copies      []api.CopyUsage `json:"copies"`
	// Items is set for the directory that [FetchUsage] was asked about, summed over its copies.
	Items []api.Removable `json:"items,omitempty"`
}

// FetchUsage asks each host of the site what takes its disk space, and sums up the replies. m must include the list of
// directories. If items names a directory, as POOL/DIR, the result also lists what could be removed from that directory
// and how much that would free. The hosts look at every file, so do not call FetchUsage more often than about once a
// minute.
func FetchUsage(ctx context.Context, nc *nats.Conn, m Map, items string) Usage {
	hosts := slices.DeleteFunc(slices.Clone(m.Site.Instances), func(i api.Instance) bool { return !hostsDirectories(i) })
	replies := make([]usageReply, len(hosts))
	inParallel(len(hosts), func(i int) {
		r := &replies[i]
		r.Instance = hosts[i]
		// The services of one process have the same data folder, so only the first of them measures all of it.
		sameProcess := func(other api.Instance) bool { return other.Node == r.Node && other.Incarnation == r.Incarnation }
		request := &api.UsageRequest{Items: items, OpenOnly: slices.ContainsFunc(hosts[:i], sameProcess)}
		r.report, r.err = api.HostReport.At(r.Node, r.Service).Call(ctx, api.ToSite(nc), api.ReportRequest{Usage: request})
	})

	longGone := func(i api.Instance) bool { return m.Now().Sub(i.Since.Time()) >= SilenceRetention }
	m.Site.Silent = slices.DeleteFunc(slices.Clone(m.Site.Silent), longGone)
	return sumUsage(m, replies, items)
}

func hostsDirectories(i api.Instance) bool {
	return i.Service == events.ServiceJournal || i.Service == events.ServiceReplayer
}

// usageReply is what one host has answered.
type usageReply struct {
	api.Instance
	report api.Report
	err    error
}

// problem returns why the reply has no usage, or "".
func (r usageReply) problem() prose.Text {
	switch {
	case r.err == nil && r.report.Usage != nil:
		return ""
	case r.err == nil:
		return prose.Sprintf("its %s service reports no usage", r.Service)
	case fault.CodeOf(r.err) == fault.Timeout:
		return prose.Sprintf("its %s service does not answer", r.Service)
	}
	return prose.Sprintf("its %s service: %s", r.Service, oneLine(prose.Of(r.err)))
}

// usageSum builds a [Usage].
type usageSum struct {
	nodes       map[string]*NodeUsage
	directories map[events.DirectoryID]*DirectoryUsage
	sources     map[events.DirectoryID]events.DirectoryID // of clones
}

// sumUsage adds up the hosts' replies by node, by directory and by pool. items is empty, or names the directory that
// also gets the list of what could be removed from it.
func sumUsage(m Map, replies []usageReply, items string) Usage {
	m.Directories = slices.Concat(m.Directories, m.Site.DrillClones())
	u := Usage{Nodes: []NodeUsage{}, Pools: []PoolUsage{}, Directories: make([]DirectoryUsage, len(m.Directories))}
	sum := usageSum{
		nodes:       map[string]*NodeUsage{},
		directories: map[events.DirectoryID]*DirectoryUsage{},
		sources:     map[events.DirectoryID]events.DirectoryID{},
	}
	for i, d := range m.Directories {
		u.Directories[i] = DirectoryUsage{Directory: d.Name, Copies: []api.CopyUsage{}}
		sum.directories[d.ID] = &u.Directories[i]
		if d.ClonedFrom != nil {
			sum.sources[d.ID] = d.ClonedFrom.Directory
		}
		if d.Name == items {
			u.Directories[i].Items = sumItems(replies)
		}
	}

	sum.addReplies(replies)
	sum.addStreams(replies)
	sum.addSilent(m)
	for _, name := range slices.Sorted(maps.Keys(sum.nodes)) {
		u.Nodes = append(u.Nodes, *sum.nodes[name])
	}

	pools := map[string]api.Space{}
	for i, d := range m.Directories {
		space := pools[d.Pool]
		space.Add(u.Directories[i].Space)
		pools[d.Pool] = space
	}
	for _, p := range m.Pools {
		u.Pools = append(u.Pools, PoolUsage{p.Pool, pools[p.Pool]})
	}
	slices.SortFunc(u.Pools, func(a, b PoolUsage) int { return cmp.Compare(a.Pool, b.Pool) })
	slices.SortFunc(u.Directories, func(a, b DirectoryUsage) int { return cmp.Compare(a.Directory, b.Directory) })
	return u
}

func (s usageSum) node(name string) *NodeUsage {
	if s.nodes[name] == nil {
		s.nodes[name] = &NodeUsage{Node: name}
	}
	return s.nodes[name]
}

// addReplies adds the space that the hosts report to the sums of their nodes and directories. Several services of a
// node may report the same data folder, which is counted only once. A failed reply becomes the error of its node.
func (s usageSum) addReplies(replies []usageReply) {
	var order [][2]string // the keys of folders, each a node and a data folder
	folders := map[[2]string][]*api.Usage{}
	for _, r := range replies {
		node := s.node(r.Node)
		if problem := r.problem(); problem != "" {
			node.Error = cmp.Or(node.Error, problem)
			continue
		}
		if r.report.Disk != nil {
			node.Disk = fullerDisk(node.Disk, *r.report.Disk)
		}
		key := [2]string{r.Node, r.report.Usage.Folder}
		for path, bytes := range r.report.Usage.Leftovers {
			node.addLeftover(path, bytes)
		}
		if folders[key] == nil {
			order = append(order, key)
		}
		folders[key] = append(folders[key], r.report.Usage)
	}

	slices.SortStableFunc(order, func(a, b [2]string) int { return strings.Compare(a[0], b[0]) })
	for _, key := range order {
		node := s.node(key[0])
		var otherBytes uint64 // the most that any service has measured
		for _, usage := range folders[key] {
			otherBytes = max(otherBytes, usage.OtherBytes)
		}
		node.Add(api.Space{OtherBytes: otherBytes})
		for _, c := range s.assignLinked(bestCopies(folders[key])) {
			c.Node = node.Node
			node.Add(c.Space)
			s.addCopy(c)
		}
	}
}

// addCopy adds the space of a copy to the sum of its directory. If the site no longer has that directory, a copy that
// the operator may delete is listed among the leftovers of its node.
func (s usageSum) addCopy(c api.CopyUsage) {
	if d := s.directories[c.ID]; d != nil {
		d.Add(c.Space)
		d.SharedBytes += c.SharedBytes
		d.Copies = append(d.Copies, c)
	} else if isLeftover(c) {
		s.node(c.Node).addLeftover(c.Folder, c.UsedBytes)
	}
}

// isLeftover reports whether the operator may delete c, a reported copy whose directory the site does not list. Nodes
// report every entry of the folder that holds their copies, including a marker file and lost+found, so the name must be
// a valid directory ID. An open copy is no leftover either: its directory is too new to be listed.
func isLeftover(c api.CopyUsage) bool {
	if id := string(c.ID); id == "" || events.Token(id) != id {
		return false
	}
	return c.Kind == api.CopyClosed || c.Kind == api.CopyKept || c.Kind == api.CopyVault || c.Kind == api.CopySoftLog
}

// explained returns the bytes whose use is known.
func explained(s api.Space) uint64 { return s.UsedBytes - s.OtherBytes }

// bestCopies merges the replies of services that share a data folder, and returns each copy once. Only a service that
// has a copy open can break down its space, so such a service's description is preferred. Among several of those, the
// description that explains the most bytes wins.
func bestCopies(replies []*api.Usage) (copies []api.CopyUsage) {
	type place struct {
		id     events.DirectoryID
		folder string
	}
	known := func(c api.CopyUsage) (bytes uint64) {
		for _, file := range c.Linked {
			bytes += explained(file)
		}
		return bytes + explained(c.Space)
	}
	index := map[place]int{}
	for _, reply := range replies {
		for _, c := range reply.Copies {
			at := place{id: c.ID, folder: c.Folder}
			i, seen := index[at]
			switch {
			case !seen:
				index[at] = len(copies)
				copies = append(copies, c)
			case c.Kind != api.CopyClosed && (copies[i].Kind == api.CopyClosed || known(c) > known(copies[i])):
				copies[i] = c
			}
		}
	}
	return copies
}

// assignLinked makes sure that a file with hard links in several copies is counted only once. It adds the file to the
// space of the copy that knows the use of most of the file's bytes. In a tie, a clone's source wins over the clone. The
// other copies count the file in SharedBytes. It modifies and returns copies.
func (s usageSum) assignLinked(copies []api.CopyUsage) []api.CopyUsage {
	owners := map[uint64]int{} // by inode: an index in copies
	for i, c := range copies {
		for inode, file := range c.Linked {
			best, seen := owners[inode]
			if !seen {
				owners[inode] = i
				continue
			}
			owner := copies[best]
			ours, theirs := explained(file), explained(owner.Linked[inode])
			if ours > theirs || (ours == theirs && s.generation(c.ID) < s.generation(owner.ID)) {
				owners[inode] = i
			}
		}
	}

	for i := range copies {
		c := &copies[i]
		for inode, file := range c.Linked {
			if owners[inode] == i {
				c.Add(file)
			} else {
				c.SharedBytes += file.UsedBytes
			}
		}
		c.Linked = nil
	}
	return copies
}

// generation returns 0 for a directory that is not a clone, 1 for a clone of such a directory, and so on. The count is
// bounded, in case the recorded sources form a cycle.
func (s usageSum) generation(id events.DirectoryID) (n int) {
	for ; s.sources[id] != "" && n < len(s.sources); id = s.sources[id] {
		n++
	}
	return n
}

// addStreams adds the size of each journal's stream to its directory, unless a host has already reported the journal's
// files. Hosts find no such files if NATS runs elsewhere.
func (s usageSum) addStreams(replies []usageReply) {
	for _, r := range replies {
		if r.problem() != "" {
			continue
		}
		for id, bytes := range r.report.Usage.Streams {
			d := s.directories[id]
			if d != nil && !slices.ContainsFunc(d.Copies, func(c api.CopyUsage) bool { return c.Kind == api.CopyJournal }) {
				s.addCopy(api.CopyUsage{ID: id, Kind: api.CopyJournal, JournalBytes: bytes, UsedBytes: bytes})
			}
		}
	}
}

// addSilent records an error for each node whose figures are missing, because a service of the node has fallen silent
// or the node does not run.
func (s usageSum) addSilent(m Map) {
	for _, i := range m.Site.Silent {
		if hostsDirectories(i) {
			node := s.node(i.Node)
			node.Error = cmp.Or(node.Error, prose.Sprintf("its %s service fell silent", i.Service))
		}
	}
	for _, d := range m.Directories {
		if d.MappedTo != "" && s.nodes[d.MappedTo] == nil {
			s.node(d.MappedTo).Error = "it does not run"
		}
	}
}

// sumItems returns the removable items that the hosts have reported for one directory. Each item appears once, with the
// bytes that its removal would free in all copies together.
func sumItems(replies []usageReply) (items []api.Removable) {
	index := map[[2]string]int{}
	for _, r := range replies {
		if r.problem() != "" {
			continue
		}
		for _, item := range r.report.Usage.Items {
			key := [2]string{string(item.Kind), item.Name}
			if i, seen := index[key]; seen {
				items[i].FreesBytes += item.FreesBytes
			} else {
				index[key] = len(items)
				items = append(items, item)
			}
		}
	}
	return items
}
