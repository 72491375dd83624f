# shellcheck shell=sh
# Creates users. The template adds a call of `user` for each.

# user DIRECTORY GRANT...: the directory is the user's Secret.
user() {
  name=$(cat "$1/username") password=$1/password
  shift
  if ! imprint user list | awk 'NR > 1 { print $1 }' | grep -qxF -- "$name"; then
    imprint user create "$name" --no-password
  fi
  # Setting a password ends the user's connections, even if it is the same. A node of 0.1.8 without auth.required lets any pass, as no user.
  if [ -e "$password" ] &&
    ! IMPRINT_OUTPUT=json imprint user whoami --user "$name" --password-file "$password" 2>/dev/null | grep -q '"user": *"'; then
    imprint user password "$name" --new-password-file "$password"
  fi
  for grant; do
    # shellcheck disable=SC2086 # a grant is several arguments, and the shell runs with -f
    imprint acl grant "$name" $grant
  done
}

# Waits for the nodes, and fails if the administrator's password is not theirs.
imprint user whoami --timeout 5m
