package api

import (
	"strings"

	"tidemark/events"
)

// Requests about what is followed whole, and about what other sites have, that the policy service answers.
const (
	MirrorFollow    = "tidemark.api.mirror.follow"    // Track -> Tree; the path, and what lies below it
	MirrorUnfollow  = "tidemark.api.mirror.unfollow"  // DirectoryName -> Tree
	MirrorAvailable = "tidemark.api.mirror.available" // PoolFilter -> Available
)

// treeEnding stands behind a directory's name for everything there and below.
const treeEnding = "/..."

// TreeName names the tree at a path.
func TreeName(at events.DirectoryName) string {
	return strings.TrimSuffix(at.String(), "/") + treeEnding
}

// CutTree takes the ending of a tree off what a person wrote, if it names one. A directory whose own name
// is "..." is written with a slash behind it.
func CutTree(text string) (at string, tree bool) { return strings.CutSuffix(text, treeEnding) }

// Tree is a path of which this site follows every directory of its peers, there and below.
type Tree struct {
	Tree     string `json:"tree"` // POOL/DIR/...
	Followed bool   `json:"followed"`
	// From is the site whose directories are followed; empty: any peer's.
	From string `json:"from,omitempty"`
	// Copies is how many directories there this site follows now.
	Copies int `json:"copies"`
	// Troubled is how many cannot be followed, and Silent which sites could not be asked.
	Troubled int      `json:"troubled"`
	Silent   []string `json:"silent,omitempty"`
}

// Available is what the other sites of a pool have.
type Available struct {
	Directories []AvailableDirectory `json:"directories"`
	Trees       []Tree               `json:"trees"` // that are followed
}

// AvailableDirectory is a directory of another site, or a site that cannot be asked.
type AvailableDirectory struct {
	Directory string `json:"directory"` // POOL/DIR; empty: Error says why those of the site are not listed
	Site      string `json:"site"`      // where it is primary; empty: at none that could be asked
	Followed  bool   `json:"followed"`  // here
	// Reason is why it is not.
	Reason string `json:"reason,omitempty"`
	// Followers are the sites that follow it, as far as those that were asked know.
	Followers []string `json:"followers"`
	// Tree is what it lies in that is followed whole here.
	Tree  string `json:"tree,omitempty"`
	Error string `json:"error,omitempty"`
}

// SharedFilter is a [PoolFilter] of which a site of this version understands more. Others refuse what they do not
// know, so nothing else is set for them.
type SharedFilter struct {
	Pool string `json:"pool"`
	// Followers asks who follows each directory.
	Followers bool `json:"followers,omitempty"`
}

// SharedDirectory is a directory as a peer is told of it.
type SharedDirectory struct {
	Directory
	// History tells which directory of the name it is; empty: it is not known, or not told.
	History string `json:"history,omitempty"`
	// Followers are the sites that follow it there; nil: nobody asked, or it is not told.
	Followers []string `json:"followers,omitempty"`
}
