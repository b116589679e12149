// Package backup connects the directories of a node with its backup repositories (package repo). [Repositories]
// serves the requests about repositories, and a [Runner] runs the backups and restores of one directory as jobs.
//
// A backup reads a snapshot of the whole directory from the node's copy. It holds no lock while it waits for a
// repository, so a slow one delays nothing else. A restore writes as a client would, or sends parcels: see package fill.
// The record of jobs also has those that copy a snapshot into a clone: see [Runner.Jobs].
//
// # Schedules
//
// Each schedule that makes backups is a [Plan], and has a goroutine with one rule: if there is a newer snapshot than that
// of its last backup, and a time is due, back that up. It reads its series of backups from the repository before and
// after, and removes the expired ones. So it remembers nothing that the next owner would need, and the scheduler of
// snapshots never waits for it. A second goroutine verifies the series. A plan that takes no snapshots may find only an
// outdated one. That is stored once, but the run stays due, and the status says so (outdated.go).
//
// A status does not trust that rule: it compares the clock with the newest backup that is neither damaged nor gone
// (assess.go). It reads only memory, which watch.go keeps current.
//
// # Continuous backups
//
// A continuous plan also has a shipper (docs/internals/adr/0043-continuous-backup.md). Its decisions are in continuous.go.
//
//	state          it                                       and then
//	not connected  reads the repository, and the journal    has a branch, if both reach back to the newest moment
//	no branch      makes a base of a cut                    has a branch
//	a branch       appends a segment each interval          has none if too much has changed, or its tip is lost
//	               makes the next base beside that          changes to the branch of that base
//
// A failed segment changes nothing: the next has its blocks too. While the copy is inside a restore, nothing is cut.
//
// # Disks that take turns
//
// Whatever was read from a repository holds only for the handle through which it was read, and for those that are
// [repo.Repository.SameAs] it. An opening that finds another repository wakes all series and shippers, which read theirs
// again. Damage and verifications are stored at the node, and so are kept for each [repo.Repository.Identity]. A
// clone of a whole disk has the identity of its original, so each disk that arrives is verified again.
//
// # When a step fails
//
// A job is recorded only in the file "backups" of the copy's folder, and does not outlast the opening of the copy.
//
//   - The copy is closed, or the process dies: the job fails. The next backup finds the chunks that were stored.
//   - A backup fails: it removes the snapshot that it has taken. If it cannot, the next successful one does.
//   - The backup of a schedule fails, or its repository cannot be read: the schedule is overdue, and tries again.
//     Its next success removes the failed tries, and prunes.
//   - The process dies after a schedule has removed a backup: the chunks go with the next prune.
//   - A restore fails: it removes its images, which have temporary names until all are whole. If it cannot, the next
//     restore of that backup does.
//   - A restore fails while it names the images: all of them stay, and at least one has its temporary name.
//   - The process dies in a resumable restore: each image that was whole has a receipt in its metadata, and so in the
//     journal. The next job, at any node, writes only the others, and then names all.
//
// # Limits
//
//   - If a node finds damage in a read-only repository, other nodes learn of the damage only after this node's next backup
//     or verification with write access.
//   - If all of a node's continuous backups to a repository are idle, the node can take six hours to learn what other nodes
//     have removed or found damaged.
//
// # Files
//
//	hosts          feature.go
//	jobs           runner.go create.go restore.go resume.go salvage.go schedules.go series.go plan.go retention.go assess.go verifications.go
//	               outdated.go shipper.go bases.go continuous.go cut.go
//	repositories   registry.go repositories.go choose.go watch.go damage.go space.go
//	parts          snapshot.go
package backup
