// Prints each properties file as one line of JSON, or null if it is invalid.

import java.io.*;
import java.nio.charset.*;
import java.nio.file.*;
import java.util.*;

class Parse {
    public static void main(String[] paths) throws IOException {
        for (String path : paths) {
            Properties properties = new Properties();
            try {
                properties.load(new StringReader(new String(Files.readAllBytes(Path.of(path)), StandardCharsets.UTF_8)));
            } catch (IllegalArgumentException invalid) {
                System.out.println("null");
                continue;
            }
            StringJoiner line = new StringJoiner(",", "{", "}");
            for (String name : new TreeSet<>(properties.stringPropertyNames())) {
                line.add(quote(name) + ":" + quote(properties.getProperty(name)));
            }
            System.out.println(line);
        }
    }

    static String quote(String text) {
        StringBuilder quoted = new StringBuilder("\"");
        for (char c : text.toCharArray()) {
            boolean plain = c >= ' ' && c <= '~' && c != '"' && c != '\\';
            quoted.append(plain ? String.valueOf(c) : "\\u" + HexFormat.of().toHexDigits(c));
        }
        return quoted + "\"";
    }
}
