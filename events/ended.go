package events

import (
	"cmp"
	"strings"
)

// DirectoryEnd says that a directory's primary has removed it.
type DirectoryEnd struct {
	Site string  `json:"site"` // the name of that primary
	At   Instant `json:"at"`   // by its clock
	// Kept is set once an operator has chosen to keep this site's copy.
	Kept bool `json:"kept,omitempty"`
}

// DirectoryRenamed records that an ended replica, one whose primary has removed the directory, was renamed so that a
// new directory can take its name. Path is the replica's new path; see [EndedPath].
type DirectoryRenamed struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Path      string      `json:"path"`
	// Epoch is the last one under the former name. Hosts learn the new name from the acquire of a later one.
	Epoch uint64  `json:"epoch"`
	At    Instant `json:"at"`
}

// Kind implements [Fact].
func (*DirectoryRenamed) Kind() string { return "directory_renamed" }

func (f *DirectoryRenamed) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

// endedDigits is how much of a directory's ID its ended path repeats.
const endedDigits = 8

func endedSuffix(id DirectoryID) string { return ".ended-" + string(id[:min(len(id), endedDigits)]) }

// EndedPath returns the path to which a replica is renamed after its primary has removed the directory: PATH.ended-ID,
// with the first digits of the ID. The replica's streams keep their names, because those names are made from
// [FirstPath], which removes the suffix again.
func EndedPath(path string, id DirectoryID) string {
	if _, err := CleanPath(path + endedSuffix(id)); err != nil { // its last element would be too long
		path += "/"
	}
	return path + endedSuffix(id)
}

// FirstPath returns the path that a directory had at its site before it was renamed as an ended replica: it removes the
// suffix that [EndedPath] has added. It returns the path of any other directory unchanged.
func FirstPath(path string, id DirectoryID) string {
	first, _, renamed := strings.Cut(path, endedSuffix(id))
	if !renamed {
		return path
	}
	return cmp.Or(strings.TrimSuffix(first, "/"), "/") // EndedPath may have added the slash; the root keeps its own
}
