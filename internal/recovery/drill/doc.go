// Package drill boots the guests of a recovery plan from clones, checks them, and removes them again.
//
// A drill keeps no state of its own. The site lists a plan's clones, and a hypervisor's objects carry the plan in their
// UUIDs, so each run begins by removing what a killed one has left. The site hears of a drill before its first change,
// and counts one that never reports as failed.
//
// A copy has another name and other networks than its guest, so its start shows only a part of a fail-over. For the rest, a
// drill runs the check of package plan (findings.go), and fails on all that it finds.
//
// run.go has the steps, clones.go their effects at the site, and hosts.go those at the hypervisors. The decisions are in
// decide.go and report.go.
package drill
