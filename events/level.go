package events

// Level is a protocol level: what a release understands. Every process announces its own, and one that announces none
// is at zero. Behaviour that the previous release cannot take waits until the other process has reached a gate.
type Level uint16

// The range of levels that this release works with.
const (
	// LevelOldest is the level of the previous release, 0.6.0.
	LevelOldest Level = 0
	// LevelNewest is the level of this release.
	LevelNewest Level = 1
)

// The gates. A gate is deleted, with the code for processes below it, when [LevelOldest] reaches it.
const (
	// LevelPasses sends and checks passes, and reads another site's journal through its host; see [PairingKeys].
	LevelPasses Level = 1
	// LevelDigests compares two sites' copies by the digests of pages. A replica below it verifies view by view.
	LevelDigests Level = 1
	// LevelQemuReports takes a gateway's report that the qemus of guests can use its TCP listener.
	LevelQemuReports Level = 1
	// LevelOutdated takes a gateway's report of a successor, and tells gateways whether it was promoted by force.
	LevelOutdated Level = 1
	// LevelDrilledGuests takes the result of each guest of a drill.
	LevelDrilledGuests Level = 1
	// LevelWholeRollback checks all images of a directory before it rolls one back.
	LevelWholeRollback Level = 1
	// LevelCommands takes the commands that an answer quotes as values.
	LevelCommands Level = 1
	// LevelClaims takes the chain of the claim that a client has seen, in a request to attach.
	LevelClaims Level = 1
)
