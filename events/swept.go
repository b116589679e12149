package events

import "regexp"

// PositionsSwept announces that policy is purging from POSITIONS all records of some directories that were removed long
// ago. A reader may forget them too. The stream keeps only the newest announcement, so a reader that lags misses some.
type PositionsSwept struct {
	Directories []DirectoryID `json:"directories"`
}

func (*PositionsSwept) Kind() string { return "positions_swept" }

// Subject matches [SyncLineSubject], so that the queue of first syncs receives the fact too.
func (*PositionsSwept) Subject() string { return "tidemark.position.=swept.holder.directories" }

// seatPrefix matches the start of the subjects of POSITIONS that have a [SeatID.Token].
var seatPrefix = regexp.MustCompile(`^tidemark\.position\.([0-9a-f]{16})(@[^.]+)?\.`)

// DirectoryOfRecord returns the directory that a subject of the stream POSITIONS is about. It also returns a wildcard
// filter that matches this subject and all other subjects of the same seat. Both results are empty if the subject is
// about no directory, like that of a node's lease.
func DirectoryOfRecord(subject string) (id DirectoryID, filter string) {
	if match := seatPrefix.FindStringSubmatch(subject); match != nil {
		return DirectoryID(match[1]), match[0] + ">"
	}
	return "", ""
}
