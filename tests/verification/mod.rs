//! The verification tools: they must pass correct code, and detect seeded bugs.

mod checker;
mod evidence;
mod fuzz;
mod replay;
mod seeded_bugs;
mod simulation;
