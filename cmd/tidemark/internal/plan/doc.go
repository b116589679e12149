// Package plan reads recovery plans, checks them, and carries them out. It prints nothing.
package plan
