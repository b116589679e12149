package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// treeRule says how a command for one directory applies to a tree. The zero rule runs it for every directory.
type treeRule struct {
	// role is the one that a directory needs at this site, or empty.
	role events.Role
	// alsoNew makes the command apply to later directories too. It is nil unless the command has --also-new.
	alsoNew func(context.Context, *treeRun) error
	// plan chooses among the directories by looking at all of them. It may be nil.
	plan func(context.Context, *treeRun) error
	// skip says why the command has no meaning for a directory. If it cannot tell, it returns "", and the command reports
	// the error. It may be nil.
	skip func(context.Context, *treeMember) string
	// mayLack is set if the command names something that only some directories have. It fails only if none has it.
	mayLack bool
	// long is set if the command shows its progress even without --wait.
	long bool
	// settings is set if the table shows the mirror settings of the resulting directory.
	settings bool
	// single lists the flags that have a meaning only for one directory.
	single []string
	// question is asked on a terminal first, with the number of directories. It may be empty.
	question string
	// loss says before the question what a directory would lose, or returns "". It may be nil.
	loss func(context.Context, invocation, api.Directory) (string, error)
	// help is added to the command's help.
	help string
}

// treeRules returns, by command name, the commands that run once for each directory if their argument is a tree
// (POOL/TREE/...). Each command's rule says which directories it skips, and whether the user has to confirm.
func treeRules() map[string]treeRule {
	const primary, replica = events.Master, events.Slave
	openJob := treeRule{skip: skipWithoutOpenJob, help: "Jobs of images, and jobs that have ended, are left alone."}
	return map[string]treeRule{
		"backup create":      {skip: skipForBackup, help: "Drills and directories without images are skipped."},
		"client clear":       {role: primary, mayLack: true},
		"client evict":       {role: primary, mayLack: true},
		"client list":        {role: primary, mayLack: true},
		"client set":         {role: primary},
		"cluster set":        {},
		"cluster status":     {},
		"dir info":           {},
		"dir remove":         {role: primary, plan: planTreeRemoval, loss: directoryLoss, question: "Remove %s?"},
		"history":            {mayLack: true},
		"history set":        {role: primary},
		"job cancel":         openJob,
		"job info":           {mayLack: true},
		"job limit":          openJob,
		"job pause":          openJob,
		"job resume":         openJob,
		"job wait":           {skip: skipWithoutJob, long: true},
		"journal disconnect": {role: primary, mayLack: true},
		"journal info":       {},
		"journal inspect":    {long: true, single: []string{"verbose"}},
		"journal kept":       {},
		"journal set":        {},
		"journal status":     {},
		"journal tags":       {},
		"mark":               {role: primary, mayLack: true, help: ownMomentHelp},
		"mark list":          {},
		"mirror dirmap":      {},
		"mirror discard":     {role: replica, skip: skipWithoutOldCopy},
		"mirror pause":       {settings: true, role: replica},
		"mirror resume":      {settings: true, role: replica},
		"mirror resync":      resyncRule(),
		"mirror retained":    {},
		"mirror set": {
			settings: true, alsoNew: storeDefaults, skip: skipUnmirrored,
			help: "Drills are skipped, and with --synchronous so are primaries without a replica.",
		},
		"mirror verify": {role: replica, long: true},
		"restore": {
			role: primary, long: true, loss: restoreLoss, question: "Put all images of %s back to that moment?",
			help: "Give a time or a mark: a position belongs to one directory.",
		},
		"scrub":       {single: []string{"trust", "range"}},
		"snap create": {role: primary, skip: skipWithoutImages, help: ownMomentHelp},
		"snap list":   {},
		"snap remove": {role: primary, mayLack: true, question: "Remove that snapshot from %s?"},
	}
}

// treeListings returns the commands that list items from many directories even without an argument. For them, a tree
// (POOL/TREE/...) is only a filter, and the command runs once.
func treeListings() []string {
	return []string{"df", "dir list", "image list", "job list", "mirror status", "mirror trash list"}
}

// treeAware returns the commands that give a tree a meaning of their own, which their help explains.
func treeAware() []string {
	return []string{
		"backup list", "backup restore", "failback", "failover",
		"mirror add", "mirror demote", "mirror keep", "mirror promote", "mirror remove",
		"mark create", "mark remove", "mirror defaults remove",
		"schedule create", "schedule list", "schedule remove", "schedule run",
	}
}

// treeRefusals returns the commands that take one directory and reject a tree (POOL/TREE/...), each with the reason
// that its error gives.
func treeRefusals() map[string]string {
	return map[string]string{
		"clone":           "each clone needs a name of its own",
		"dir create":      "a tree exists as soon as it has a directory",
		"gateway forget":  "it reaches no site that could list the tree",
		"guest protect":   "each guest has a directory of its own",
		"guest retire":    "each guest is retired at its own host",
		"guest start":     "a plan starts many guests, in order",
		"journal discard": "the name of a former journal belongs to one directory",
		"journal export":  "a file holds one journal",
		"journal import":  "a file holds one journal",
		"journal reset":   "it gives up what one damaged journal has lost, and would cut off the replicas of healthy ones",
		"snap rollback":   "name one directory or one image in it",
	}
}

// takesTree reports whether the first argument of a command may be a tree.
func takesTree(command string) bool {
	_, each := treeRules()[command]
	return each || slices.Contains(treeListings(), command) || slices.Contains(treeAware(), command)
}

const (
	treeListingHelp = "POOL/TREE/... selects the directories at and below a path."
	ownMomentHelp   = "Directories have separate journals, so they share no exact moment."
)

// helpText returns the paragraph of a command's help that explains how it runs for a tree of directories. use is the
// command's usage line.
func (rule treeRule) helpText(use string) string {
	which, snapshot := "directory", ""
	if rule.role != "" {
		which = overview.RoleName(rule.role)
	}
	if strings.HasSuffix(use, "@SNAPSHOT") {
		snapshot = "@SNAPSHOT"
	}
	return strings.TrimSpace("POOL/TREE/..." + snapshot + " runs the command for each " + which + " at and below a path, and\n" +
		"POOL/..." + snapshot + " for the whole pool. --timeout then applies to each.\n" + rule.help)
}

// coversNew reports whether the command was given --also-new, so that it also applies to directories that are later
// added to the tree. The tree may then be empty now.
func (rule treeRule) coversNew(r *treeRun) bool {
	return rule.alsoNew != nil && r.flag("also-new") == "true"
}

// wrongRole returns the reason for skipping a directory of a tree if the command is only for primaries or only for
// replicas, and the directory has the other role. Otherwise it returns "".
func (rule treeRule) wrongRole(d api.Directory) string {
	if rule.role == "" || rule.role == d.Role {
		return ""
	}
	return "it is a " + overview.RoleName(d.Role) + " here"
}

// checkFlags validates the flags of a command whose argument is a tree of directories. It refuses the flags and values
// that make sense only for one directory, such as a position in a journal.
func (rule treeRule) checkFlags(flags *pflag.FlagSet) (err error) {
	if flag, ok := lists.Find(rule.single, flags.Changed); ok {
		return fault.New(fault.Usage, "--%s is about one directory: name that instead of a tree", flag)
	}
	flags.Visit(func(f *pflag.Flag) {
		if at, ok := f.Value.(*flagvalue.PointInTime); ok && at.Position != 0 {
			err = fault.New(fault.Usage, "--%s %s is a position in one directory's journal: for a tree, give a time or a mark", f.Name, at)
		}
	})
	return err
}

// planTreeRemoval prepares `dir remove` for a tree of directories. The policy service accepts --force only for clones.
// With that flag, planTreeRemoval therefore marks every other directory as failed in advance, so that the question that
// asks for confirmation does not name it.
func planTreeRemoval(_ context.Context, r *treeRun) error {
	for _, m := range r.chosen() {
		if r.flag("force") == "true" && m.ClonedFrom == nil {
			m.err = fault.New(fault.Busy, "--force is for clones, and it is not a clone: remove its images, and then remove it without --force")
		}
	}
	return nil
}

const skippedDrill = "it is a drill"

// skipWithoutImages returns the reason for which a command for a tree skips the directory m if m has no images. It
// returns "" if m has images, or if that is not certain.
func skipWithoutImages(ctx context.Context, m *treeMember) string {
	// A replica also has no images early in its first sync. The command must then fail rather than skip it, so only a
	// replica that already follows its primary can be skipped.
	host := m.run.site.HostOnce(m.Directory)
	if m.Role == events.Slave {
		if status, err := api.DirectoryStatus.Call(ctx, host, api.Nothing{}); err != nil || status.State != overview.Replaying {
			return ""
		}
	}
	if images, err := api.ImageList.Call(ctx, host, api.Nothing{}); err == nil && len(images) == 0 {
		return "it has no images"
	}
	return ""
}

func skipForBackup(ctx context.Context, m *treeMember) string {
	if m.DrillSince != 0 {
		return skippedDrill
	}
	return skipWithoutImages(ctx, m)
}

// skipWithoutJob returns the reason for which `job wait` for a tree skips the directory m if m has no job, and
// otherwise "". The check comes before the command runs, because the command treats a job that it cannot find as a
// failure.
func skipWithoutJob(ctx context.Context, m *treeMember) string {
	if err := api.JobInfo.Do(ctx, m.run.site.HostOnce(m.Directory), api.JobRequest{}); fault.CodeOf(err) == fault.NotFound {
		return "it has no job"
	}
	return ""
}

func skipWithoutOpenJob(ctx context.Context, m *treeMember) string {
	job, err := api.JobInfo.Call(ctx, m.run.site.HostOnce(m.Directory), api.JobRequest{})
	if fault.CodeOf(err) == fault.NotFound || job.State == events.JobIsConcluded {
		return "it has no unfinished job"
	}
	return ""
}

// skipWithoutOldCopy returns the reason for which `mirror discard` for a tree skips the directory m if m has left no
// old copy at the node of --node, and otherwise "".
func skipWithoutOldCopy(_ context.Context, m *treeMember) string {
	node := m.run.flag("node")
	if node != "" && !slices.ContainsFunc(m.OldCopies, func(old api.OldCopy) bool { return old.Node == node }) {
		return "node " + node + " has no old copy of it"
	}
	return ""
}

// skipUnmirrored returns the reason for which `mirror set` for a tree skips the directory m, or "" if it does not. It
// skips a drill, the temporary clone of a replica. It also skips a primary that --synchronous would make synchronous
// although no other site has a replica of it. The flushes of that primary would wait for a confirmation that never
// comes, which would stop its guests.
func skipUnmirrored(ctx context.Context, m *treeMember) string {
	if m.DrillSince != 0 {
		return skippedDrill
	}
	// WhenAway is empty unless the directory is synchronous already.
	turnsSynchronous := m.Role == events.Master && m.run.flag("synchronous") == "true" && m.WhenAway == ""
	if !turnsSynchronous {
		return ""
	}
	status, err := api.DirectoryStatus.Call(ctx, m.run.site.HostOnce(m.Directory), api.Nothing{})
	atOtherSite := func(r api.Replica) bool { return !r.SameSite }
	if err == nil && !slices.ContainsFunc(status.Replicas, atOtherSite) {
		return "no other site has a replica that could confirm its flushes"
	}
	return ""
}
