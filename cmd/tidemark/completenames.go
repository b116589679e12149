package main

import (
	"context"
	"slices"
	"strings"

	"tidemark/internal/proto/api"
)

// nameSearch queries a site for the names that complete a word. A failed request adds no names.
type nameSearch struct {
	site    *Client
	command string   // like "snap create"
	args    []string // the arguments before the word
	typed   string
}

func (n nameSearch) names(ctx context.Context, kind string) []string {
	switch kind {
	case "PEER", "site,…":
		return n.peers(ctx)
	case "site":
		if site, err := Call[api.Site](ctx, n.site, api.SiteInfo, api.Nothing{}); err == nil {
			return append(n.peers(ctx), site.Name)
		}
	case "node":
		instances, _ := n.site.Instances(ctx)
		return namesOf(instances, func(i api.Instance) string { return i.Node })
	}
	switch {
	case kind == "ID" && n.command == "journal disconnect" && len(n.args) > 0:
		return n.clients(ctx)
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
	return n.paths(ctx, kind)
}

func (n nameSearch) pools(ctx context.Context, suffix string) []string {
	pools, _ := Call[[]api.Pool](ctx, n.site, api.PoolList, api.Nothing{})
	return namesOf(pools, func(p api.Pool) string { return p.Pool + suffix })
}

// peers returns the peers of the pool in the first argument, or of all pools if there is none yet.
func (n nameSearch) peers(ctx context.Context) []string {
	var names []string
	for _, pool := range n.pools(ctx, "") {
		if len(n.args) == 0 || strings.HasPrefix(n.args[0]+"/", pool+"/") {
			peers, _ := Call[[]api.Peer](ctx, n.site, api.PeerList, api.Pool{Pool: pool})
			names = append(names, namesOf(peers, func(p api.Peer) string { return p.Site })...)
		}
	}
	return names
}

// clients returns the clients of the journal in the first argument.
func (n nameSearch) clients(ctx context.Context) []string {
	name, err := ParseDirectory(n.args[0])
	if err != nil {
		return nil
	}
	j, _ := CallByName[api.JournalState](ctx, n.site, name, api.JournalStatus, api.Nothing{})
	return namesOf(j.Clients, func(c api.JournalClient) string { return c.ID })
}

// knownClients returns the ids and names of the gateways and programs of the directory in the first argument.
func (n nameSearch) knownClients(ctx context.Context) (names []string) {
	name, err := ParseDirectory(n.args[0])
	if err != nil {
		return nil
	}
	all, _ := CallByName[[]api.KnownClient](ctx, n.site, name, api.ClientList, api.Nothing{})
	for _, c := range all {
		names = append(names, c.ID.String(), c.Name)
	}
	return names
}

// layers returns the snapshots of the image in the first argument, by their names alone.
func (n nameSearch) layers(ctx context.Context) []string {
	name, err := ParseImage(n.args[0])
	if err != nil {
		return nil
	}
	snapshots, _ := CallByName[[]api.Snapshot](ctx, n.site, name.DirectoryName, api.SnapList, api.ImageRequest{Image: name.Image})
	return namesOf(snapshots, func(s api.Snapshot) string { return s.Snapshot })
}

// available returns the directories of peers that this site does not follow yet.
func (n nameSearch) available(ctx context.Context) []string {
	pool, _, ok := strings.Cut(n.typed, "/")
	if !ok {
		return n.pools(ctx, "/")
	}
	found, _ := n.site.Available(ctx, pool)
	open := slices.DeleteFunc(found.Directories, func(d api.AvailableDirectory) bool { return d.Followed })
	return namesOf(open, func(d api.AvailableDirectory) string { return d.Directory })
}

// paths returns directories, or what is in them. For a name that is to be created it returns the possible beginnings.
func (n nameSearch) paths(ctx context.Context, kind string) []string {
	dirs, _ := n.site.ListDirectories(ctx, api.PoolFilter{})
	name := func(d api.Directory) string { return d.Name }
	inside := func(d api.Directory) string { return strings.TrimSuffix(d.Name, "/") + "/" }
	path, _, _ := strings.Cut(n.typed, "@")
	around := func(d api.Directory) bool { return strings.HasPrefix(path+"/", inside(d)) }
	dirs = slices.DeleteFunc(dirs, func(d api.Directory) bool { return !around(d) && !strings.HasPrefix(inside(d), n.typed) })
	switch {
	case n.command == "dir create", n.command == "image create", kind == "POOL/NEWDIR":
		return append(n.pools(ctx, "/"), namesOf(dirs, inside)...)
	case strings.Contains(kind, "[/DIR]"):
		return append(n.pools(ctx, ""), namesOf(dirs, name)...)
	case !strings.Contains(kind, "IMAGE"):
		return namesOf(dirs, name)
	}
	var names []string
	if len(dirs) > ConcurrentCallsMax { // too many to query: the user picks a directory first
		names = namesOf(dirs, inside)
		dirs = slices.DeleteFunc(dirs, func(d api.Directory) bool { return !around(d) })
	}
	return append(names, n.contents(ctx, kind, dirs)...)
}

// contents returns the images, removed images or snapshots of directories.
func (n nameSearch) contents(ctx context.Context, kind string, dirs []api.Directory) []string {
	var names []string
	wholeDirectory := strings.Contains(kind, "[/IMAGE]")
	suffix := ""
	switch {
	case strings.HasPrefix(n.command, "mirror trash"):
		for _, a := range CallHosts[api.Trash](ctx, n.site, dirs, api.TrashList) {
			names = append(names, namesOf(a.Reply.Images, func(i api.RemovedImage) string { return i.Name })...)
		}
		return names
	case n.command == "snap create":
		suffix = "@"
	case strings.Contains(kind, "@"):
		for _, a := range CallHosts[[]api.Snapshot](ctx, n.site, dirs, api.SnapList) {
			for _, s := range a.Reply {
				if names = append(names, s.Name); s.Group && wholeDirectory {
					names = append(names, a.Directory.Name+"@"+s.Snapshot)
				}
			}
		}
		return names
	}
	for _, a := range CallHosts[[]api.Image](ctx, n.site, dirs, api.ImageList) {
		names = append(names, namesOf(a.Reply, func(i api.Image) string { return i.Name + suffix })...)
		if wholeDirectory {
			names = append(names, a.Directory.Name+suffix)
		}
	}
	return names
}

func namesOf[T any](all []T, name func(T) string) []string {
	names := make([]string, len(all))
	for i, one := range all {
		names[i] = name(one)
	}
	return names
}
