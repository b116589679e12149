package definition

// CheckVariables refuses stored UEFI variables that would make qemu open another file.
func CheckVariables(file []byte) error {
	_, _, err := inspectVariables(file)
	return err
}
