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

// treeRules returns the commands that run once for each directory of a tree.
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

// treeListings returns the commands that list the things of many directories anyway, so that a tree only selects.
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

// treeRefusals returns the commands that take a directory and no tree, with the reason.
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
		"snap rollback":   "name one image in it, or use `restore` to put whole directories back",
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

// helpText returns the paragraph on trees for a command with that usage line.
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

// coversNew reports whether a run also applies to later directories, so that it needs none now.
func (rule treeRule) coversNew(r *treeRun) bool {
	return rule.alsoNew != nil && r.flag("also-new") == "true"
}

// wrongRole says why a directory's role excludes it, or returns "".
func (rule treeRule) wrongRole(d api.Directory) string {
	if rule.role == "" || rule.role == d.Role {
		return ""
	}
	return "it is a " + overview.RoleName(d.Role) + " here"
}

// checkFlags refuses the flags and values that have a meaning only for one directory.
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

// planTreeRemoval marks as failed the directories for which policy would refuse --force, so that the question does not
// name them.
func planTreeRemoval(_ context.Context, r *treeRun) error {
	for _, m := range r.chosen() {
		if r.flag("force") == "true" && m.ClonedFrom == nil {
			m.err = fault.New(fault.Busy, "--force is for clones, and it is not a clone: remove its images, and then remove it without --force")
		}
	}
	return nil
}

const skippedDrill = "it is a drill"

func skipWithoutImages(ctx context.Context, m *treeMember) string {
	// A replica also has no images early in its first sync, and then the command must fail.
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

// skipWithoutJob skips a directory that has no job. It checks before the command runs, because for the command a job that
// it cannot find is a failure.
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

func skipWithoutOldCopy(_ context.Context, m *treeMember) string {
	node := m.run.flag("node")
	if node != "" && !slices.ContainsFunc(m.OldCopies, func(old api.OldCopy) bool { return old.Node == node }) {
		return "node " + node + " has no old copy of it"
	}
	return ""
}

// skipUnmirrored keeps a tree's --synchronous from stopping the guests of a directory that is not mirrored at all.
func skipUnmirrored(ctx context.Context, m *treeMember) string {
	if m.DrillSince != 0 {
		return skippedDrill
	}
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
