#![allow(clippy::unwrap_used)]

use quorate_spec::locate::ClusterDir;

use super::*;
use crate::context::Context;

/// Returns the state of a supervisor that runs no thread and no process, and its locks.
pub(crate) fn open(directory: &Path) -> (Arc<Context>, Layout) {
    let earlier = check(directory).unwrap();
    let options = UpOptions { plain: true, ..UpOptions::default() };
    let observer = Observer(Box::new(drop));
    let (layout, spec) = prepare(directory, earlier.as_ref(), &options, observer).unwrap();
    let Spec { config, own, stored, observer, .. } = spec;
    let context = Context::open(config, own, directory, stored, observer, mpsc::channel().0);
    let context = Arc::new(context.unwrap());
    context.write_directory();
    (context, layout)
}

#[test]
fn the_metadata_reproduces_the_cluster_file() {
    let directory = tempfile::tempdir().unwrap();
    let (_context, layout) = open(directory.path());
    assert_eq!(ClusterDir::new(directory.path()).file().unwrap().unwrap(), layout.file);
    assert!(crate::growth::has_local_file(directory.path()));
}

#[test]
fn a_failed_start_returns_to_the_previous_addresses() {
    let directory = tempfile::tempdir().unwrap();
    let first = open(directory.path()).1.file;
    let taken = first.nodes.last().unwrap().address;
    let _other = quorate_spec::poll::retry(INSPECT_INTERVAL, |_| true, || TcpListener::bind(taken));
    let (_context, layout) = open(directory.path());
    assert_eq!(Vec::from_iter(layout.moved.iter().map(|moved| moved.from)), [taken]);
    layout.revert().unwrap();
    let node = ClusterDir::new(directory.path()).file().unwrap().unwrap().nodes.pop().unwrap();
    assert_eq!((node.address, node.revision), (taken, 2));
}
