// Package schedule has the decisions of schedules. It does no I/O beyond loading a time zone, and reads no clock.
//
//	calendar.go   when a schedule is due, also after a pause or a jump of the clock
//	keep.go       which items of a series have expired
//	settings.go   the validation and the text of settings
//	trees.go      the schedules of a site's trees, and which of them apply to a directory
//
// The calendar and the retention know nothing of snapshots, so they serve any series of things that have a time.
package schedule
