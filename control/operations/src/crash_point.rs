//! Lets tests stop an operation at a chosen step.

/// Kills this process if a test has written `point` into the file `$QUORATE_TEST_CRASH_FILE`. With
/// the prefix `wait`, only this thread waits, until the file exists again.
pub fn crash_point(point: &str) {
    if cfg!(feature = "seeded-bugs")
        && let Some(path) = std::env::var_os("QUORATE_TEST_CRASH_FILE")
        && let Ok(wanted) = std::fs::read_to_string(&path)
        && wanted.trim().trim_start_matches("wait ") == point
        && std::fs::remove_file(&path).is_ok()
    {
        if !wanted.starts_with("wait ") {
            let _ = signal_hook::low_level::raise(signal_hook::consts::SIGKILL);
        }
        while std::fs::metadata(&path).is_err() {
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
}
