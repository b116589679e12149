// Package overview combines the reports of a site's services, and decides what in them needs attention. The command
// line, the dashboard and the hosts of directories share this one classification.
//
//	policy   api.SiteInfo, PoolList, PeerList ──► Map ───────────┐
//	         api.DirectorySummary: the directories that are not  ├──► warnings
//	         properly mapped, and how many each host has         │
//	hosts    api.Report: how many directories they have, and     │
//	         which of them are unusual ──────────────────────────┘
//
// The cost of a [Brief] depends on the unusual directories, not on their total: a host classifies its own with
// [Row.Healthy], and omits the healthy ones. The whole site takes one listing of the map and one report from each host,
// in parts. No directory is queried individually.
//
// One cause yields one warning: [SharedWarnings] reports a silent site, or a pool without replicas, once for all
// directories that depend on it.
//
// Apart from the Fetch functions, everything here is a pure function.
package overview
