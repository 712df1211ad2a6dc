// Prints the properties that Spring reads from a YAML file, sorted and on one line. A value that is
// not a string is followed by its class.

import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import org.springframework.beans.factory.config.YamlPropertiesFactoryBean;
import org.springframework.core.io.FileSystemResource;

public class Spring {
    public static void main(String[] args) {
        YamlPropertiesFactoryBean loader = new YamlPropertiesFactoryBean();
        loader.setResources(new FileSystemResource(args[0]));
        List<String> properties = new ArrayList<>();
        new TreeMap<>(loader.getObject()).forEach((name, value) -> {
            String type = value instanceof String ? "" : "(" + value.getClass().getSimpleName() + ")";
            properties.add(name + "=" + value + type);
        });
        System.out.println(String.join(" ", properties));
    }
}
