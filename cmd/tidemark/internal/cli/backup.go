package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

func newBackup(c *cli) *cobra.Command {
	cmd := group("backup", "Back up directories to a folder or an S3 bucket, and restore them",
		newBackupInit(c), newBackupCreate(c), newBackupList(c), newBackupRestore(c), newBackupVerify(c),
		newBackupRemove(c), newBackupPrune(c), newBackupPassword(c), newBackupReload(c), newBackupServe(c))
	cmd.Long = `A repository holds encrypted, compressed and deduplicated backups. Each can be restored
and removed by itself. 'serve --backup-repo NAME=FILE' names a repository, and the nodes
do all the work: no secret passes through a command. 'tidemark help backup reload' says
how to add one to a running site.

--timeout limits the time without a report from the node, not the total time.`
	return cmd
}

// repoClient sends the requests of a command about the repository of --repo.
type repoClient struct {
	*admin.Client
	cli  *cli
	name string
}

// repoCommand adds the flag --repo to cmd, and makes cmd call run with a client for that backup repository. The context
// that run gets has no deadline.
func repoCommand(c *cli, cmd *cobra.Command, run func(ctx context.Context, r repoClient, args []string) error) *cobra.Command {
	name := cmd.Flags().String("repo", "", "`name` of the repository, as in serve --backup-repo")
	cmd.RunE = c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
		if err := events.CheckName(*name); err != nil {
			return fault.New(fault.Usage, "say which repository is meant: --repo NAME, with the name from `serve --backup-repo NAME=FILE`")
		}
		return run(ctx, repoClient{Client: s, cli: c, name: *name}, args)
	})
	return cmd
}

// repo returns the target for requests about the repository. --timeout bounds the time between its progress reports.
func (r repoClient) repo() api.Target { return api.Watch(r.Repo(r.name), r.cli.timeout, nil) }

func bandwidthFlag(cmd *cobra.Command, bandwidth *uint64) {
	cmd.Flags().Var((*flagvalue.Rate)(bandwidth), "bandwidth", "bytes of images to handle per second, like 10MiB; 0: no bound")
}

func newBackupInit(c *cli) *cobra.Command {
	chunk := flagvalue.Size(repo.ChunkBytesDefault)
	cmd := repoCommand(c, &cobra.Command{
		Use: "init", Short: "Create a repository", Args: takes(0, 0),
		Long: `Creates a repository, and its folder or bucket if that is missing. No other command
does. Keep its password somewhere else too: without it no backup can be read.`,
	}, func(ctx context.Context, r repoClient, _ []string) error {
		repo, err := api.RepoInit.At(r.name).Call(ctx, r.repo(), api.RepoInitRequest{ChunkBytes: uint64(chunk)})
		if err != nil {
			return err
		}
		if repo.Versioned {
			c.Warn(versionedNote)
		}
		return c.Show(repo, func(t *term.Table) {
			t.Line(fmt.Sprintf("created repository %s, with chunks of %s", repo.Repo, quantity.Size(repo.ChunkBytes)))
		})
	})
	cmd.Flags().Var(&chunk, "chunk-size", "size of the pieces in which images are stored: a power of two from 4KiB to 16MiB")
	return cmd
}

func newBackupPassword(c *cli) *cobra.Command {
	return repoCommand(c, &cobra.Command{
		Use: "password", Short: "Change the password of a repository", Args: takes(0, 0),
		Long: `Changes the password to the one in the repository's file. First edit that file at every
node and site: move the present password to old_password, and put the new one into
password. Afterwards delete old_password. No node needs a restart.

The key that encrypts the backups stays the same.`,
	}, func(ctx context.Context, r repoClient, _ []string) error {
		if err := api.RepoPassword.At(r.name).Do(ctx, r.repo(), api.Nothing{}); err != nil {
			return err
		}
		return c.ShowDone("changed_password_of", r.name)
	})
}

func newBackupCreate(c *cli) *cobra.Command {
	var request api.BackupRequest
	var wait bool
	cmd := repoCommand(c, &cobra.Command{
		Use: "create POOL/DIR[@SNAP]", Short: "Back up all images of a directory at one position", Args: takes(1, 1),
		Long: `Starts a job that backs up a snapshot of the whole directory. It reads only what has
changed since the snapshot of an earlier backup, if that snapshot still exists and no
repair has changed it. With --full it reads all data, and reads back what it reuses from
the repository. Either way it uploads only what the repository lacks.

Without @SNAP, a primary takes a snapshot named backup-REPO-ID, and keeps it in place of
the last one. A replica backs up its newest snapshot of the whole directory.

With --freeze the hosts freeze for that snapshot, as for 'snap create --freeze', and the
backup fails if one cannot. A snapshot that exists already must have been frozen.

With --wait the command prints the backup, and fails if the job does.`,
	}, func(ctx context.Context, r repoClient, args []string) error {
		directory, snapshot, named := strings.Cut(args[0], "@")
		name, err := admin.ParseDirectory(directory)
		if err != nil {
			return err
		}
		if err := events.CheckName(snapshot); named && err != nil {
			return fault.New(fault.Usage, "snapshot: %w", err)
		}

		request.Repo = r.name
		request.Snapshot = snapshot
		if request.Freeze {
			c.allowFreeze()
		}
		job, err := runRepoJob(ctx, r, name, api.BackupCreate, request, wait)
		if err != nil {
			return err
		}
		warnOfOmitted(c, *job.Backup)
		if !wait {
			return showJob(c, job)
		}
		return c.Show(job.Backup, func(t *term.Table) { backupRows(t, false, *job.Backup) })
	})
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the backup is complete")
	cmd.Flags().BoolVar(&request.Freeze, "freeze", false, "run the freeze and thaw hooks of the hosts that have the images open")
	cmd.Flags().BoolVar(&request.Full, "full", false, "read all data, and not only what has changed")
	cmd.Flags().StringVar(&request.Label, "label", "", "`name` to store in the backup, by which backup list can select it")
	bandwidthFlag(cmd, &request.Bandwidth)
	return cmd
}

// runRepoJob starts a backup job or a restore job at the host of a directory, and returns the job. If wait is set, it
// first waits until the job ends, and fails unless the job has succeeded.
func runRepoJob[Body any](
	ctx context.Context, r repoClient, name events.DirectoryName, request api.HostRequest[Body, api.Job], body Body, wait bool,
) (api.Job, error) {
	reqCtx, cancel := context.WithTimeout(ctx, r.cli.timeout)
	defer cancel()
	d, err := r.Resolve(reqCtx, name)
	if err != nil {
		return api.Job{}, err
	}
	job, err := request.Call(reqCtx, r.Client.Host(d), body)
	if err != nil {
		return job, err
	}
	if !wait {
		return job, jobError(job)
	}
	job, err = awaitSuccess(ctx, r.cli, r.Client, d, job)
	if fault.CodeOf(err) == fault.NotFound && job.Ending == "" {
		err = prose.Errorf("%s was interrupted, because the directory has moved or restarted: see `%s`, and start it again",
			jobTitle(job), hints.Command("backup", "list", "--repo", r.name))
	}
	return job, err
}

func newBackupList(c *cli) *cobra.Command {
	var request api.BackupListRequest
	var all bool
	cmd := repoCommand(c, &cobra.Command{
		Use: "list [POOL/DIR]", Short: "List the backups in a repository, oldest first", Args: takes(0, 1),
		Long: `Lists the complete backups. TIME is that of the snapshot, DATA what a restore reads, and
ADDED what the backup has added to the repository. SITE has made it. NOTES says whether
it is known to be damaged, was frozen, or omits images. -o json also names its images.

In place of a directory, give POOL for a whole pool, or POOL/TREE/... for a tree.

A backup is unfinished while it is being made, and after a failure. Its data then stay in
the repository for the next attempt, which removes it. One whose description is damaged
is unreadable.`,
	}, func(ctx context.Context, r repoClient, args []string) error {
		if request.Moments && (len(args) == 0 || isTree(args[0])) {
			return fault.New(fault.Usage, "--moments needs one directory, as POOL/DIR: each has thousands a day")
		}
		request.Measure = all
		backups, err := admin.ListBackups(ctx, r.Client, c.timeout, r.name, strings.Join(args, ""), request)
		if err != nil {
			return err
		}
		backups = slices.DeleteFunc(backups, func(b api.Backup) bool {
			hidden := !all && b.State != string(repo.Complete)
			if hidden {
				c.Warn(fmt.Sprintf("backup %s is %s", b.ID, b.State))
			}
			return hidden
		})
		if len(backups) == 0 && len(args) > 0 && isTree(args[0]) {
			c.Infof("%s matches no backup", args[0])
		}
		return c.Show(term.List(backups), func(t *term.Table) { backupRows(t, all, backups...) })
	})
	cmd.Flags().StringVar(&request.Label, "label", "", "list only the backups with this `label`")
	cmd.Flags().BoolVar(&request.Moments, "moments", false, "also list each moment of the continuous backups of one directory")
	cmd.Flags().BoolVar(&all, "all", false, "also list unfinished and unreadable backups")
	return cmd
}

func newBackupRestore(c *cli) *cobra.Command {
	var request api.BackupRestoreRequest
	var scope scopeRestore
	var wait bool
	cmd := repoCommand(c, &cobra.Command{
		Use: "restore ID POOL/NEWDIR", Short: "Restore a backup into a new directory, or with --at a whole pool", Args: takes(2, 2),
		Long: `Starts a job that restores the images of a backup, with their names, metadata and
features. It creates the pool and the directory if they are missing. The directory may
have no other images, unless --image selects one whose names are free there.

The images are called NAME.restoring-… until all are whole. After a failure, run the
command again.

A restore fails at data that are missing or damaged. With --salvage it leaves zeroes
there, and keeps the images. The command then waits, lists the lost ranges, and exits
with 1 if there are any. It also passes over a lost segment of a continuous backup:
'backup list --moments' shows the moments after that as damaged.`,
	}, func(ctx context.Context, r repoClient, args []string) error {
		if scope.at != "" {
			return scope.run(ctx, r, request.Bandwidth, wait)
		}
		name, err := admin.ParseDirectory(args[1])
		if err != nil {
			return err
		}
		request.Repo = r.name
		request.ID = strings.TrimSpace(args[0])
		if err := r.prepareRestore(ctx, request, name); err != nil {
			return err
		}
		job, err := runRepoJob(ctx, r, name, api.BackupRestore, request, wait || request.Salvage)
		switch {
		case job.Backup != nil && job.Backup.LostBytes > 0:
			showErr := c.Show(job, func(t *term.Table) { lostRows(t, *job.Backup) })
			return cmp.Or(showErr, err)
		case err != nil:
			return err
		}
		return showJob(c, job)
	})
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the images are restored")
	cmd.Flags().BoolVar(&request.Salvage, "salvage", false, "restore what is readable of a damaged backup, and list the rest; implies --wait")
	cmd.Flags().StringVar(&request.Image, "image", "", "restore only the image with this `name`")
	scope.addTo(cmd)
	bandwidthFlag(cmd, &request.Bandwidth)
	return cmd
}

// prepareRestore creates the directory into which a backup is to be restored, and its pool, if they are missing. It
// first checks that the backup exists and has the requested image, so that a mistaken request creates nothing.
func (r repoClient) prepareRestore(ctx context.Context, request api.BackupRestoreRequest, name events.DirectoryName) error {
	if !repo.IsID(request.ID) {
		return fault.New(fault.NotFound, "there is no backup %.60q: `%s` shows the IDs", request.ID, hints.Command("backup", "list", "--repo", r.name))
	}

	// Find the backup.
	found, err := api.RepoList.At(r.name).Call(ctx, r.repo(), api.BackupListRequest{ID: request.ID})
	if fault.CodeOf(err) == fault.Corrupt {
		salvaged, salvageErr := api.RepoList.At(r.name).Call(ctx, r.repo(), api.BackupListRequest{ID: request.ID, Salvage: true})
		if request.Salvage {
			found, err = salvaged, salvageErr
		} else if salvageErr == nil {
			err = fmt.Errorf("%w; add --salvage to restore all that is readable", err)
		}
	}
	if fault.CodeOf(err) == fault.Corrupt {
		// The backup's head, the object that describes it, is damaged. Listing does not record damage in the repository,
		// so verify the backup, which does. The result of the verification adds nothing to err.
		_ = api.RepoVerify.At(r.name).Do(ctx, r.repo(), api.BackupVerifyRequest{IDs: []string{request.ID}})
	}
	if err != nil {
		return err
	}

	// Check that it has the image of --image.
	if request.Image == "" {
		for _, b := range found {
			warnOfOmitted(r.cli, b)
		}
	} else if err := checkHasImage(found, request); err != nil {
		return err
	}

	// Create the directory, and first its pool if that is missing.
	ctx, cancel := context.WithTimeout(ctx, r.cli.timeout)
	defer cancel()
	if err := r.EnsureDirectory(ctx, name); fault.CodeOf(err) != fault.NotFound {
		return err
	}
	if err := api.PoolCreate.Do(ctx, r.Client, api.Pool{Pool: name.Pool}); err != nil {
		return err
	}
	r.cli.Infof("created pool %s", name.Pool)
	return r.EnsureDirectory(ctx, name)
}

// checkHasImage returns an error unless the backup that was found for a request has the requested image.
func checkHasImage(found []api.Backup, request api.BackupRestoreRequest) error {
	var names []string
	for _, b := range found {
		names = append(names, imageNamesOf(b)...)
		if slices.Contains(names, request.Image) {
			return nil
		}
		if slices.Contains(b.Omitted, request.Image) {
			return fault.New(fault.NotFound, "backup %s has no image %q: it omits %.300s", b.ID, request.Image, omittedText(b))
		}
	}
	return fault.New(fault.NotFound, "backup %s has no image %q; it has %.300s", request.ID, request.Image, strings.Join(names, ", "))
}

func newBackupVerify(c *cli) *cobra.Command {
	var request api.BackupVerifyRequest
	cmd := repoCommand(c, &cobra.Command{
		Use: "verify [ID...]", Short: "Read backups, and check that they can be restored",
		Long: `Reads and checks all data of the given backups, or of all. The exit code is 1 if one is
damaged. The damage is recorded in the repository, so that the next backup stores those
data again. That also repairs earlier backups, as far as the image still has their data.

The node goes on if this command is interrupted, and reports damage as an event.`,
	}, func(ctx context.Context, r repoClient, args []string) error {
		request.IDs = args
		bar := c.Progress()
		bar.Begin("verifying repository " + r.name)
		showProgress := func(p rpc.Progress) {
			if p.BytesTotal > 0 {
				bar.Update(p.Bytes, p.BytesTotal)
			}
		}
		result, err := api.RepoVerify.At(r.name).Call(ctx, api.Watch(r.Client.Repo(r.name), c.timeout, showProgress), request)
		bar.End()
		if err != nil {
			return err
		}

		err = c.Show(result, func(t *term.Table) {
			for _, d := range result.Damaged {
				t.Line(d.ID + " is damaged: " + term.OneLine(d.Cause))
			}
			t.Line(fmt.Sprintf("backups: %d, damaged: %d, checked: %s", result.Backups, len(result.Damaged), quantity.Size(result.CheckedBytes)))
		})
		if result.Unrecorded != "" {
			c.Warn("only the node that has verified knows the result, because it cannot be recorded in the repository: " + result.Unrecorded)
		}
		if err != nil || len(result.Damaged) == 0 {
			return err
		}

		if result.Archived {
			return fault.New(fault.Corrupt, "repository %s has backups whose objects are %w", r.name, repo.ErrArchived)
		}
		advice := "`" + hints.Command("backup", "list", "--repo", r.name) + "` shows which are whole"
		if all, err := api.RepoList.At(r.name).Call(ctx, r.repo(), api.BackupListRequest{}); err == nil {
			advice = damageAdvice(r.name, result.Damaged, all)
		}
		return fault.New(fault.Corrupt, "repository %s has damaged backups, such as %s: %s", r.name, result.Damaged[0].ID, advice)
	})
	bandwidthFlag(cmd, &request.Bandwidth)
	return cmd
}

func newBackupRemove(c *cli) *cobra.Command {
	return repoCommand(c, &cobra.Command{
		Use: "remove ID...", Short: "Remove backups, and free their space", Args: takes(1, 1<<12),
		Long: `Removes backups in any state, and deletes the data that no other backup needs. That is
safe while backups are made, at any site. A backup that is still being made fails.`,
	}, removeBackups)
}

func newBackupPrune(c *cli) *cobra.Command {
	return repoCommand(c, &cobra.Command{
		Use: "prune", Short: "Delete the data that no backup needs", Args: takes(0, 0),
		Long: "Deletes the data that no backup needs. 'backup remove' does that too, unless it fails.",
	}, removeBackups)
}

// removeBackups removes the given backups from the repository, deletes the data that no backup needs any more, and
// prints the result. Without ids, as for `backup prune`, it only deletes the unneeded data.
func removeBackups(ctx context.Context, r repoClient, ids []string) error {
	result, err := api.RepoRemove.At(r.name).Call(ctx, r.repo(), api.BackupRemoveRequest{IDs: ids})
	if err != nil {
		return err
	}
	if result.Versioned {
		r.cli.Warn(versionedNote)
	}
	return r.cli.Show(result, func(t *term.Table) {
		for _, id := range result.Removed {
			t.Line("removed " + id)
		}
		t.Line(fmt.Sprintf("deleted chunks: %d", result.DeletedChunks))
	})
}
