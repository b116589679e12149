package overview

import (
	"cmp"
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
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
	// Error is why the node's figures are missing or incomplete, here and in the sums.
	Error string `json:"error,omitempty"`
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

// FetchUsage asks each host of m, which must have its directories, what takes its space. If items names a directory, as
// POOL/DIR, that one also lists what removals would free. The hosts look at every file, so do not call it more often
// than about once a minute.
func FetchUsage(ctx context.Context, nc *nats.Conn, m Map, items string) Usage {
	hosts := slices.DeleteFunc(slices.Clone(m.Site.Instances), func(i api.Instance) bool {
		return i.Service != events.ServiceJournal && i.Service != events.ServiceReplayer
	})
	replies := make([]usageReply, len(hosts))
	inParallel(len(hosts), func(i int) {
		r := &replies[i]
		r.Instance = hosts[i]
		r.report, r.err = rpc.CallParts[api.Report](ctx, nc, api.ReportSubject(r.Node, r.Service), api.ReportRequest{Usage: &api.UsageRequest{Items: items}})
	})
	return sumUsage(m, replies)
}

// usageReply is what one host has answered.
type usageReply struct {
	api.Instance
	report api.Report
	err    error
}

func sumUsage(m Map, replies []usageReply) Usage {
	u := Usage{Nodes: []NodeUsage{}, Pools: []PoolUsage{}, Directories: []DirectoryUsage{}}
	for _, r := range replies {
		if !slices.ContainsFunc(u.Nodes, func(n NodeUsage) bool { return n.Node == r.Node }) {
			u.Nodes = append(u.Nodes, NodeUsage{Node: r.Node, Error: "it does not report its usage"})
		}
	}
	for _, p := range m.Pools {
		u.Pools = append(u.Pools, PoolUsage{Pool: p.Pool})
	}
	for _, d := range m.Directories {
		u.Directories = append(u.Directories, DirectoryUsage{Directory: d.Name})
	}
	slices.SortFunc(u.Nodes, func(a, b NodeUsage) int { return cmp.Compare(a.Node, b.Node) })
	return u
}
