package api

import (
	"strings"

	"tidemark/events"
)

// Requests about followed trees and about the directories of other sites, served by the policy service.
const (
	MirrorFollow    = "tidemark.api.mirror.follow"    // Track -> Tree; the path, and what lies below it
	MirrorUnfollow  = "tidemark.api.mirror.unfollow"  // DirectoryName -> Tree
	MirrorAvailable = "tidemark.api.mirror.available" // PoolFilter -> Available
)

// treeSuffix follows a directory's name to denote it and everything below it.
const treeSuffix = "/..."

// TreeName names the tree at a path.
func TreeName(at events.DirectoryName) string {
	return strings.TrimSuffix(at.String(), "/") + treeSuffix
}

// CutTree removes the tree suffix from user input, and reports whether it was there. A directory that is itself named
// "..." is written with a trailing slash.
func CutTree(text string) (at string, tree bool) { return strings.CutSuffix(text, treeSuffix) }

// Tree is a path at and below which this site follows every directory of its peers.
type Tree struct {
	Tree     string `json:"tree"` // POOL/DIR/...
	Followed bool   `json:"followed"`
	// From is the site whose directories are followed; empty: any peer's.
	From string `json:"from,omitempty"`
	// Copies is how many directories there this site follows now.
	Copies int `json:"copies"`
	// Troubled counts the directories that cannot be followed. Silent lists the unreachable sites.
	Troubled int      `json:"troubled"`
	Silent   []string `json:"silent,omitempty"`
}

// Available lists the directories at the other sites of a pool.
type Available struct {
	Directories []AvailableDirectory `json:"directories"`
	Trees       []Tree               `json:"trees"` // that are followed
}

// AvailableDirectory is a directory of another site, or an unreachable site.
type AvailableDirectory struct {
	Directory string `json:"directory"` // POOL/DIR; if empty, Error is why the site's directories are not listed
	Site      string `json:"site"`      // where it is primary; empty: at no reachable site
	Followed  bool   `json:"followed"`  // here
	// Reason is why it is not followed.
	Reason string `json:"reason,omitempty"`
	// Followers are the sites that follow it, according to the reachable sites.
	Followers []string `json:"followers"`
	// Tree is the followed tree that contains it.
	Tree  string `json:"tree,omitempty"`
	Error string `json:"error,omitempty"`
}

// SharedFilter is a [PoolFilter] with further fields. Older releases reject unknown fields, so only Pool is set for
// them.
type SharedFilter struct {
	Pool string `json:"pool"`
	// Followers requests the followers of each directory.
	Followers bool `json:"followers,omitempty"`
}

// SharedDirectory is a directory as it is described to a peer.
type SharedDirectory struct {
	Directory
	// History distinguishes the directory from others of its name. It is empty if it is unknown or not sent.
	History string `json:"history,omitempty"`
	// Followers are the sites that follow it there. It is nil if it was not requested or not sent.
	Followers []string `json:"followers,omitempty"`
}
