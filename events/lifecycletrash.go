package events

// TrashShrinks is published by a directory's host when its disk is nearly full. Removed images that are still retained
// are then deleted early, the oldest first.
const TrashShrinks Lifecycle = "trash_shrinks"
