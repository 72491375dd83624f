//! `imprint.v1.MemberService`.
