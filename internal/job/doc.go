// Package job has what all long work shares.
//
//   - A [Meter] counts a job's progress, keeps it within the operator's [Limit], and makes it yield to guests by a [Rule].
//   - A node's [Load] says whether there are guests to yield to.
//   - A [Runner] runs the jobs that end with the opening of a copy: backups, their restores, and clones.
//   - A [Table] lists, awaits and controls all jobs of a directory, whichever [Source] has them.
//
// The package stores nothing. Each source has its own record, because their jobs survive different failures.
package job
