package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/transfer/diskfile"
)

// addCompletion gives the arguments and flags of all commands their functions for shell completion. The candidates for
// a value depend on its placeholder, the word that stands for the value in the help text, such as POOL/DIR or FILE.
func (c *cli) addCompletion(root *cobra.Command) {
	eachCommand(root, func(cmd *cobra.Command) {
		if cmd.ValidArgsFunction == nil && !isGroup(cmd) {
			cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
				return c.complete(cmd, placeholder(cmd.Use, len(args)), args, typed)
			}
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			var kind string
			kind, f.Usage = pflag.UnquoteUsage(f) // the shell would show the backquotes
			completeValue := func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
				if f.Name == contextFlag { // the global flag, or the gateway's own flag of that name
					return c.complete(cmd, "CONTEXT", args, typed)
				}
				if words := flagWords(f.Name); words != nil {
					return matching(words, typed, f.Value.Type() == "stringSlice")
				}
				return c.complete(cmd, kind, args, typed)
			}
			_ = cmd.RegisterFlagCompletionFunc(f.Name, completeValue) // fails only for a flag that has its own function already
		})
	})
}

// placeholder returns the word of a usage line that stands for argument n, or "".
func placeholder(use string, n int) string {
	use, _, _ = strings.Cut(use, " --")
	words := strings.Fields(use)[1:]
	if strings.Contains(use, "…") { // the last word may be repeated
		n = min(n, len(words)-1)
	}
	if n >= len(words) {
		return ""
	}
	return words[n]
}

// flagWords returns the values of a flag that takes fixed words.
func flagWords(flag string) []string {
	streams := lists.Map(events.SiteStreams(), func(s events.Stream) string { return s.Name })
	return map[string][]string{
		"output":                   {term.FormatTable, term.FormatJSON},
		"durability":               server.Durabilities(),
		"log-level":                {"debug", "info", "warn", "error"},
		"services":                 server.AllServices(),
		"direction":                {string(events.ReceiveAndSend), string(events.ReceiveOnly)},
		"by":                       {string(events.BalanceCount), string(events.BalanceSize), string(events.BalanceWrites)},
		"reads":                    {readsStrict, readsLenient},
		"cache":                    {server.CacheNone, server.CacheWriteback},
		"format":                   diskfile.Formats(),
		"check":                    {"nagios"},
		"on-error":                 lists.Map(events.ErrorPolicies(), func(p events.ErrorPolicy) string { return string(p) }),
		"stream":                   streams,
		"writethrough-until-flush": {"true", "false", "default"},
	}[flag]
}

// complete returns the shell's candidates for the word that the user has begun as typed. kind is the placeholder that
// stands for the word in the help text, such as POOL/DIR or FILE, and args are the arguments before the word. complete
// prints no errors, because they would garble the prompt.
func (c *cli) complete(cmd *cobra.Command, kind string, args []string, typed string) ([]string, cobra.ShellCompDirective) {
	switch {
	case strings.Contains(kind, "FILE"), kind == "LIST", kind == "file":
		return nil, cobra.ShellCompDirectiveDefault
	case kind == "DIR", kind == "folder", kind == "FOLDER":
		return nil, cobra.ShellCompDirectiveFilterDirs
	case strings.Trim(kind, "[]") == "CONTEXT":
		names, _ := contexts.UserStore().Names()
		return matching(names, typed, false)
	case kind == "FEATURE":
		return matching(events.Features(), typed, false)
	case c.checkFlags() != nil:
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	// The other placeholders stand for names that only the site knows.
	wait := c.timeouts.Completion
	if cmd.Flags().Changed("timeout") {
		wait = c.timeout
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), wait)
	defer cancel()
	command := commandName(cmd)
	// With --conflicts, the argument names directories, so it is completed like that of `image list`.
	if cmd.Flags().Changed(conflictsFlag) && strings.Contains(kind, "POOL") {
		command = "image list"
		kind = "POOL[/DIR]"
	}
	found := make(chan []string, 1)
	go func() { // connecting cannot be cancelled
		s := c.client()
		defer s.Close()
		search := nameSearch{site: s, command: command, args: args, typed: typed}
		found <- search.names(ctx, kind)
	}()
	select {
	case names := <-found:
		return matching(names, typed, strings.HasSuffix(kind, ",…"))
	case <-time.After(wait + admin.RetryDelay): // partial results arrive just after the deadline
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
}

// matching returns, for shell completion, the sorted names that begin with the typed text. If isList is set, the text
// is a list with commas, and only its last item is completed. If a match ends in / or @, the user has more to type, so
// the directive tells the shell to add no space.
func matching(names []string, typed string, isList bool) ([]string, cobra.ShellCompDirective) {
	head := ""
	if isList {
		head = typed[:strings.LastIndex(typed, ",")+1]
	}
	var matches []string
	directive := cobra.ShellCompDirectiveNoFileComp
	for _, name := range names {
		if !strings.HasPrefix(head+name, typed) {
			continue
		}
		matches = append(matches, head+name)
		if strings.HasSuffix(name, "/") || strings.HasSuffix(name, "@") {
			directive |= cobra.ShellCompDirectiveNoSpace
		}
	}
	slices.Sort(matches)
	return slices.Compact(matches), directive
}

// nameSearch queries a site for the names that complete a word. A failed request adds no names.
type nameSearch struct {
	site    *admin.Client
	command string   // like "snap create"
	args    []string // the arguments before the word
	typed   string
}

// names asks the site for the names with which the shell may complete a word. kind is the placeholder that stands for
// the word in a usage line or in a flag's help, such as PEER or POOL/DIR.
func (n nameSearch) names(ctx context.Context, kind string) []string {
	switch kind {
	case "PEER", "site,…":
		return n.peers(ctx)
	case "site":
		if site, err := api.SiteInfo.Call(ctx, n.site, api.Nothing{}); err == nil {
			return append(n.peers(ctx), site.Name)
		}
	case "node":
		instances, _ := n.site.Instances(ctx)
		return lists.Map(instances, func(i api.Instance) string { return i.Node })
	}
	switch {
	case kind == "ID" && n.command == "journal disconnect" && len(n.args) > 0:
		return n.journalFollowers(ctx)
	case kind == "NAME" && n.command == "access revoke":
		invited, _ := api.AccessList.Call(ctx, n.site, api.Nothing{})
		return lists.Map(invited, func(k api.AccessKey) string { return k.Name })
	case kind == "[CLIENT]":
		return n.knownClients(ctx)
	case kind == "layer" && len(n.args) > 0:
		return n.layers(ctx)
	case kind == "moment" && len(n.args) > 0:
		return n.marks(ctx)
	case !strings.Contains(kind, "POOL"), n.command == "pool create":
		return nil
	case kind == "POOL":
		return n.pools(ctx, "")
	case n.command == "mirror add":
		return n.available(ctx)
	}

	dirs, _ := n.site.ListDirectories(ctx, api.PoolFilter{})
	var trees []string
	if takesTree(n.command) {
		trees = treesOf(lists.Map(dirs, func(d api.Directory) string { return d.Name }), n.typed)
	}
	if strings.HasSuffix(kind, "@SNAPSHOT") {
		trees = lists.Map(trees, func(tree string) string { return tree + "@" })
	}
	return append(trees, n.paths(ctx, kind, dirs)...)
}

func (n nameSearch) pools(ctx context.Context, suffix string) []string {
	pools, _ := api.PoolList.Call(ctx, n.site, api.Nothing{})
	return lists.Map(pools, func(p api.Pool) string { return p.Pool + suffix })
}

// peers returns the site names of the peers of the pool that the command's first argument names. If no argument has
// been typed yet, it returns the peers of all pools.
func (n nameSearch) peers(ctx context.Context) []string {
	var names []string
	for _, pool := range n.pools(ctx, "") {
		if len(n.args) == 0 || strings.HasPrefix(n.args[0]+"/", pool+"/") {
			peers, _ := api.PeerList.Call(ctx, n.site, api.Pool{Pool: pool})
			names = append(names, lists.Map(peers, func(p api.Peer) string { return p.Site })...)
		}
	}
	return names
}

// journalFollowers returns the IDs of the copies that follow the journal in the first argument.
func (n nameSearch) journalFollowers(ctx context.Context) []string {
	name, err := admin.ParseDirectory(n.args[0])
	if err != nil {
		return nil
	}
	j, _ := api.JournalStatus.Call(ctx, n.site.HostOf(name), api.Nothing{})
	return lists.Map(j.Followers, func(c api.JournalFollower) string { return c.ID })
}

// knownClients returns the ids and names of the gateways and programs of the directory in the first argument.
func (n nameSearch) knownClients(ctx context.Context) (names []string) {
	name, err := admin.ParseDirectory(n.args[0])
	if err != nil {
		return nil
	}
	all, _ := api.ClientList.Call(ctx, n.site.HostOf(name), api.Nothing{})
	for _, c := range all {
		names = append(names, c.ID.String(), c.Name)
	}
	return names
}

// layers returns the snapshot names, without the image's name, of the image in the first argument.
func (n nameSearch) layers(ctx context.Context) []string {
	name, err := admin.ParseImage(n.args[0])
	if err != nil {
		return nil
	}
	snapshots, _ := api.SnapList.Call(ctx, n.site.HostOf(name.DirectoryName), api.ImageRequest{Image: name.Image})
	return lists.Map(snapshots, func(s api.Snapshot) string { return s.Snapshot })
}

// available returns the candidates for completing the argument of `mirror add`: the peers' directories that this site
// does not follow yet, and their trees (POOL/TREE/...). Until the user has typed a pool and a slash, it returns the
// pools.
func (n nameSearch) available(ctx context.Context) []string {
	pool, _, ok := strings.Cut(n.typed, "/")
	if !ok {
		return n.pools(ctx, "/")
	}
	found, _ := api.MirrorAvailable.Call(ctx, n.site, api.PoolFilter{Pool: pool})
	unfollowed := slices.DeleteFunc(found.Directories, func(d api.AvailableDirectory) bool { return d.Followed })
	names := lists.Map(unfollowed, func(d api.AvailableDirectory) string { return d.Directory })
	return append(names, treesOf(names, n.typed)...)
}

// treesOf returns, for shell completion, the patterns such as POOL/TREE/... that cover several of the directories. A
// pattern that covers only one directory would be a second candidate, and keep the shell from completing that
// directory's name. Such a pattern is therefore returned only once the user has typed its first dot.
func treesOf(directories []string, typed string) (trees []string) {
	members := map[string]int{}
	for _, name := range directories {
		prefix := ""
		for part := range strings.SplitSeq(strings.TrimSuffix(name, "/"), "/") {
			prefix += part + "/"
			members[prefix]++
		}
	}
	for prefix, count := range members {
		dotTyped := strings.HasPrefix(typed, prefix+".")
		if prefix != "/" && (count > 1 || dotTyped) {
			trees = append(trees, prefix+"...")
		}
	}
	return trees
}

// paths returns the directories among dirs, or their images or snapshots, with which the shell may complete the typed
// word. kind is the word's placeholder in the usage line, such as POOL/DIR/IMAGE, and decides which of them are
// returned. If the command creates the name, paths returns the pools and directories with which the new name may begin.
func (n nameSearch) paths(ctx context.Context, kind string, dirs []api.Directory) []string {
	name := func(d api.Directory) string { return d.Name }
	withSlash := func(d api.Directory) string { return strings.TrimSuffix(d.Name, "/") + "/" }
	path, _, _ := strings.Cut(n.typed, "@")
	isAncestor := func(d api.Directory) bool { return strings.HasPrefix(path+"/", withSlash(d)) }
	mayMatch := func(d api.Directory) bool { return isAncestor(d) || strings.HasPrefix(withSlash(d), n.typed) }
	dirs = slices.DeleteFunc(dirs, func(d api.Directory) bool { return !mayMatch(d) })

	creates := n.command == "dir create" || n.command == "image create" || n.command == "image import"
	switch {
	case creates || kind == "POOL/NEWDIR":
		return append(n.pools(ctx, "/"), lists.Map(dirs, withSlash)...)
	case strings.Contains(kind, "[/DIR]"):
		return append(n.pools(ctx, ""), lists.Map(dirs, name)...)
	case !strings.Contains(kind, "IMAGE"):
		return lists.Map(dirs, name)
	}
	var names []string
	if len(dirs) > admin.ConcurrentCallsMax { // too many to query: the user picks a directory first
		names = lists.Map(dirs, withSlash)
		dirs = slices.DeleteFunc(dirs, func(d api.Directory) bool { return !isAncestor(d) })
	}
	return append(names, n.contents(ctx, kind, dirs)...)
}

// contents asks the hosts of dirs for the names of their images, removed images or snapshots, for shell completion. The
// command and kind, the word's placeholder in the usage line, decide which names are needed. If kind allows a whole
// directory in place of an image, the names of the directories are included.
func (n nameSearch) contents(ctx context.Context, kind string, dirs []api.Directory) []string {
	var names []string
	wholeDirectory := strings.Contains(kind, "[/IMAGE]")
	suffix := ""
	switch {
	case strings.HasPrefix(n.command, "mirror trash"):
		for _, a := range admin.CallHosts(ctx, n.site, dirs, api.TrashList) {
			names = append(names, lists.Map(a.Reply.Images, func(i api.RemovedImage) string { return i.Name })...)
		}
		return names
	case n.command == "snap create":
		suffix = "@"
	case strings.Contains(kind, "@"):
		for _, a := range admin.CallHosts(ctx, n.site, dirs, api.SnapList) {
			for _, s := range a.Reply {
				names = append(names, s.Name)
				if s.Group && wholeDirectory {
					names = append(names, a.Directory.Name+"@"+s.Snapshot)
				}
			}
		}
		if !strings.Contains(kind, "[@") { // the snapshot is not optional, so an image alone is no candidate
			return names
		}
	}
	for _, a := range admin.CallHosts(ctx, n.site, dirs, api.ImageList) {
		names = append(names, lists.Map(a.Reply, func(i api.Image) string { return i.Name + suffix })...)
		if wholeDirectory {
			names = append(names, a.Directory.Name+suffix)
		}
	}
	return names
}

// marks returns the names of the points in time that `tidemark mark` has named in the directory that is the command's
// first argument.
func (n nameSearch) marks(ctx context.Context) []string {
	name, err := admin.ParseDirectory(n.args[0])
	if err != nil {
		return nil
	}
	history, _ := api.PastInfo.Call(ctx, n.site.HostOf(name), api.Nothing{})
	return lists.Map(history.Marks, func(m api.NamedPoint) string { return m.Name })
}
