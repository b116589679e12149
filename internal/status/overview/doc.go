// Package overview combines the reports of a site's services, and decides what in them needs attention. The command
// line, the dashboard and the hosts of directories share this one classification. "The map" is policy's view of the
// site, and a directory is "unusual" if it is not properly mapped or not healthy.
//
//	policy   api.SiteInfo, PoolList, PeerList ──► Map ───────────┐
//	         api.DirectorySummary: the directories that are not  ├──► warnings
//	         properly mapped, and how many each host has         │
//	hosts    api.Report: how many directories they have, and     │
//	         which of them are unusual ──────────────────────────┘
//
// The cost of a [Brief] depends on the number of unusual directories, not on the total: a host classifies its own with
// [Row.Healthy], and omits the healthy ones. A full status takes one listing of the map and one report from each host,
// both sent in parts. No directory is queried individually.
//
// One cause yields one warning: [SharedWarnings] reports a silent site, or a pool without replicas, once for all
// directories that depend on it. For people, [Survey.Causes] goes further: it groups the warnings that are alike, folds
// consequences into their cause, and picks one command. [Survey.Protection] says what each pool would lose now.
//
// Only the Fetch functions do I/O.
package overview
