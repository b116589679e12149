// Package scheduler runs the schedules of a primary directory: it takes their snapshots when they are due, removes the
// expired ones, and repeats the schedules of the site's trees in the directory's journal.
//
// All that it must remember is in the journal ([store.ScheduleTable]), so any owner at any site continues where the last
// one stopped. Package schedule has the decisions. A directory without schedules has no goroutine or timer here.
//
// # A round
//
// A round runs when a schedule is due, after each change, and at least once a minute, because timers do not notice a
// jump of the clock. For each schedule it does three steps, each an operation of its own:
//
//	follow the tree   ScheduleSet or ScheduleRemoved, if the directory differs from the site's trees
//	take              ScheduleRan: the snapshot, and the record that its time is done
//	prune             SnapshotRemoved, for each expired snapshot of each image
//
// The backups of a schedule are made beside the rounds, by package backup, which each round only wakes.
//
// Commands run beside the rounds. So every step checks again, under the operation lock, what it has decided on.
//
// # When a step fails
//
//   - The owner dies: the next one does a round at once, which makes up the latest missed time and finishes the pruning.
//   - The snapshot is refused (a limit, a job, no space, a client that is away with a lease, an older copy): the
//     schedule is overdue, and is tried again soon. Pruning still runs, and counts only the snapshots that exist.
//   - The hosts cannot be frozen: the snapshot is taken all the same, and the schedule warns until its next run.
//   - An expired snapshot is protected, open, part of a job or the base of a backup: it stays, and a later round removes it.
//   - Another site may have been promoted meanwhile: see Config.Replaced.
package scheduler
